#!/bin/bash
# Runs deploy/docker/compose.yml with podman on three hosts, and takes them through a failover.
#
# Usage: failover.sh DEBIAN-ROOT PACKAGE PROGRAM
set -euo pipefail

# The test has its own network, mounts and processes. Each host is a further pair of namespaces.
if [ "$1" != --inside ]; then
	exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" --inside "$@"
fi
shift
[ $$ = 1 ] || exit 2

root=$1 package=$2 program=$3
docker_folder=$(realpath "$(dirname "$0")/../../deploy/docker")
floating=203.0.113.10
declare -A address=([gra-1]=10.1.0.1 [sbg-1]=10.2.0.1 [wit-1]=10.3.0.1) holder

# within SECONDS COMMAND...
within() {
	local deadline=$((SECONDS + $1))
	shift
	until "$@" >last-output 2>&1; do
		[ "$SECONDS" -lt "$deadline" ] || { echo "timed out: $*" && cat last-output && exit 1; }
		sleep 0.2
	done
}

# on HOST COMMAND...
on() {
	local host=$1
	shift
	nsenter --target "${holder[$host]}" --net --mount --wd="$PWD" env CONTAINERS_STORAGE_CONF="$PWD/$host.conf" "$@"
}

# compose HOST ARGUMENT...
compose() {
	local host=$1
	shift
	DOCKER_HOST=unix://$PWD/$host.sock docker-compose --project-name "$host" \
		--file "$docker_folder/compose.yml" --file limits.yml "$@"
}

status_has() {
	"$program" status --client meet/people/admin/client.toml --json | jq --exit-status "$1"
}

page() {
	curl --silent --fail --noproxy '*' --max-time 1 "http://$floating/"
}

# All containers are below one control group, which the end of the script removes.
make_workplace() {
	mount -t tmpfs none /run
	mkdir /run/test /run/etc /run/etc-work
	cd /run/test
	cp "$package" twinsite_test.deb
	mount -t tmpfs none /var/lib
	mount -t overlay none -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/etc-work /etc
	mkdir -p /etc/twinsite

	mount -t cgroup2 none /sys/fs/cgroup
	group=/twinsite-containers-$(head -c 4 /dev/urandom | od -An -tx4 | tr -d ' ')
	mkdir "/sys/fs/cgroup$group"
	trap 'kill -KILL -1; sleep 1; find "/sys/fs/cgroup$group" -depth -type d -delete' EXIT

	# A test machine may lack the right to raise a limit, so the containers get this process's limits.
	cat >limits.yml <<-END
		services:
		  guardian: &limits
		    cgroup_parent: $group
		    oom_score_adj: $(cat /proc/self/oom_score_adj)
		    ulimits: {memlock: 65536, nofile: $(ulimit -Hn), nproc: 4096}
		  node: *limits
		  redis-endpoint: *limits
	END
	# Unlike crun, runc starts a container without the right to lock unlimited memory.
	printf '[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\nlock_type = "file"\nruntime = "runc"\n' >containers.conf
	printf '[containers]\npids_limit = 0\n' >>containers.conf
	export CONTAINERS_CONF=$PWD/containers.conf
	mount -t tmpfs none /dev/shm
}

# storage NAME: writes the settings of one store. Each host also sees the image in the store `image`.
storage() {
	printf '[storage]\ndriver = "overlay"\ngraphroot = "%s"\nrunroot = "%s"\n' "$PWD/$1.store" "$PWD/$1.run" >"$1.conf"
	[ "$1" = image ] || printf '[storage.options]\nadditionalimagestores = ["%s"]\n' "$PWD/image.store" >>"$1.conf"
}

build_image() {
	storage image
	export CONTAINERS_STORAGE_CONF=$PWD/image.conf
	tar --create --directory "$root" --exclude=./{srv,var/cache,var/lib,usr/share,usr/lib/python3*} . |
		podman import --quiet - localhost/base
	mkdir context
	mv twinsite_test.deb context
	podman build --quiet --isolation chroot --pull-never --build-arg BASE=localhost/base --tag twinsite \
		--file "$docker_folder/Dockerfile" context
}

describe_cluster() {
	ip link set lo up
	ip link add switch address 02:00:00:00:00:09 up type bridge
	ip address add 10.0.0.9/8 dev switch
	ip route add "$floating" dev switch
	for port in 3001 3002; do
		"$program" meeting-instance --listen "10.0.0.9:$port" --name "web-$port" --announced-file none &>/dev/null &
	done

	"$program" init --site gra=10.1.0.1 --site sbg=10.2.0.1 --witness wit=10.3.0.1 --service web --managed-redis \
		--instance gra=10.0.0.9:3001 --instance sbg=10.0.0.9:3002 --floating-ip "$floating" --interface eth0 >/dev/null
}

start_host() {
	local host=$1
	unshare --net --mount sleep infinity &
	holder[$host]=$!
	within 10 grep --quiet --line-regexp sleep "/proc/$!/comm"

	ip link add "$host" master switch up type veth peer name eth0 netns "${holder[$host]}"
	on "$host" sh -ec "
		ip link set lo up; ip link set eth0 up; ip address add ${address[$host]}/8 dev eth0
		ip route add $floating dev eth0; ip route add default via 10.0.0.9
		mount --bind meet/hosts/$host /etc/twinsite; mount -t tmpfs none /var/lib; mkdir /var/lib/redis
		for folder in /run/twinsite /run/twinsite-redis /run/libpod /dev/shm; do
			mkdir -p \$folder; mount -t tmpfs none \$folder
		done"

	storage "$host"
	on "$host" podman system service --time 0 "unix://$PWD/$host.sock" &
	within 20 test -S "$host.sock"

	if [ "$host" = wit-1 ]; then
		compose "$host" up --detach
	else
		on "$host" redis-server /etc/twinsite/redis-twinsite.conf --supervised no >/dev/null &
		compose "$host" --profile redis up --detach
	fi
}

make_workplace
build_image
describe_cluster
for host in "${!address[@]}"; do
	start_host "$host"
done

within 90 status_has '.headline.severity == "good" and .floating_ips[0].owner.node == "gra-1"'
page >/dev/null
[ "$(on gra-1 redis-cli set key value)" = OK ]
within 10 on sbg-1 sh -c '[ "$(redis-cli get key)" = value ]'

echo "the owner's host loses its cable"
ip link set gra-1 down
within 20 page
status_has '.floating_ips[0].owner.node == "sbg-1"'
within 30 on sbg-1 sh -c '[ "$(redis-cli append key s)" = 6 ]'

echo "it returns, and takes over from a node that is killed"
ip link set gra-1 up
within 90 status_has '.headline.severity == "good"'
compose sbg-1 kill node
within 20 status_has '.floating_ips[0].owner.node == "gra-1"'
within 10 page
echo "passed"
