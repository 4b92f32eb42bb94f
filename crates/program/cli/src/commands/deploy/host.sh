# The steps of `twinsite deploy` on a host. They run as root, and each step is safe to repeat.
set -eu
umask 022
cd /
export PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C DEBIAN_FRONTEND=noninteractive
# Installing a package must not restart other services.
export NEEDRESTART_SUSPEND=1

config=/etc/twinsite/node.toml
# Holds the checksums of what was deployed, the steps that are still due, and replaced files.
state=/var/lib/twinsite-deploy

fail() {
	printf '%s\n' "$1" >&2
	exit 1
}

# Shows a command's output only after a failure. A lost connection then cannot interrupt the command.
quietly() {
	output=$("$@" 2>&1 9<&-) || fail "$output"
}

checksum() {
	sha256sum | cut -d ' ' -f 1
}

# Prints the version of a package, if the package is completely installed.
version_of() {
	dpkg-query --show --showformat='${db:Status-Status} ${Version}\n' "$1" 2>/dev/null | sed -n 's/^installed //p'
}

# Waits for a step that an interrupted run has left running.
lock() {
	[ -d "$state" ] || return 0
	exec 9<"$state"
	flock --wait 600 9 || fail "another \`twinsite deploy\` is working on this host"
}

begin_change() {
	mkdir -p -m 700 "$state"
	lock
}

# write PATH MODE GROUP: replaces a file with the input, atomically.
write() {
	temporary=${1%/*}/.twinsite-new
	(umask 077 && rm -f "$temporary" && cat >"$temporary")
	chown "root:$3" "$temporary"
	chmod "$2" "$temporary"
	sync "$temporary"
	mv --no-target-directory "$temporary" "$1"
}

# record NAME TEXT
record() {
	printf '%s\n' "$2" | write "$state/$1" 600 root
}

firewall_rules() {
	twinsite render firewall --config "$config"
	cat /etc/twinsite/firewall.nft 2>/dev/null || true
}

# Prints what a reload of the firewall would load, except for rules that the node has loaded already.
firewall_state() {
	rules=$(twinsite render firewall --managed --config "$config") || rules=$(twinsite render firewall --config "$config")
	label=$(printf '%s\n' "$rules" | grep --only-matching 'comment "rules .*"' || true)
	if [ -z "$label" ] || ! nft list table inet twinsite_host | grep --quiet --fixed-strings "$label"; then
		printf '%s\n' "$rules"
	fi
	printf '%s\n' "$rules" | grep '@monitors' || true
	cat /etc/twinsite/firewall.nft || true
}

# Prints the ports that a rule of ufw opens to anybody at all. `any` stands for all ports.
survey_ufw() {
	status=$(ufw status verbose 2>/dev/null) || return 0
	printf '%s\n' "$status" | grep --quiet '^Default: \(deny\|reject\) (incoming)' || return 0
	echo "other-firewall ufw"
	printf '%s\n' "$status" | sed -n 's/ \(ALLOW\|LIMIT\) IN .*//p' | while read -r destination; do
		# The ports follow the address, if the rule has one.
		ports=$(printf '%s\n' "$destination" | tr ' ' '\n' | grep -Ex '[0-9]+([,:][0-9]+)*(/[a-z]+)?' | tail -n 1)
		echo "allowed ${ports:-any}"
	done
}

# The same for firewalld.
survey_firewalld() {
	firewall-cmd --state >/dev/null 2>&1 || return 0
	echo "other-firewall firewalld"
	for zone in $(firewall-cmd --get-default-zone) $(firewall-cmd --get-active-zones | awk '/^[^ ]/ { print $1 }'); do
		settings=$(firewall-cmd --zone "$zone" --list-all)
		! printf '%s\n' "$settings" | grep --quiet 'target: ACCEPT\|rule .*accept\|protocols: .*tcp' || echo "allowed any"
		for service in $(printf '%s\n' "$settings" | sed -n 's/^ *services://p'); do
			firewall-cmd --info-service "$service" | sed -n 's/^ *ports:/allowed /p'
		done
		printf '%s\n' "$settings" | sed -n 's/^ *ports:/allowed /p'
	done
}

# survey DATA-DIRECTORY: prints the facts about this host, as lines of a key and its values.
survey() {
	command -v apt-get >/dev/null || fail "the host has no apt-get; install Debian 12 or newer, or set it up by hand"
	[ -d /run/systemd/system ] || fail "the host does not run systemd; set it up by hand"
	dpkg --compare-versions "$(version_of systemd)" ge 251 || fail "its systemd is older than 251; upgrade to Debian 12 or Ubuntu 24.04"
	lock

	echo
	echo "architecture $(dpkg --print-architecture)"
	echo "version $(version_of twinsite)"
	for package in ca-certificates nftables redis-server; do
		[ -z "$(version_of "$package")" ] || echo "installed $package"
	done
	for unit in twinsite-node twinsite-guardian twinsite-redis-endpoint twinsite-firewall redis-server@twinsite; do
		! systemctl --quiet is-active "$unit" || echo "active $unit"
		! systemctl --quiet is-enabled "$unit" 2>/dev/null || echo "enabled $unit"
	done
	# The state 0A is LISTEN. The address and the port are hexadecimal.
	cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | awk '$4 == "0A" { print "socket", $2 }'
	ls /sys/class/net | sed 's/^/interfaces /'
	survey_ufw
	survey_firewalld

	# The directory may be a file system of its own.
	[ -z "$(ls -A --ignore=lost+found "$1" 2>/dev/null)" ] || echo "has data"
	[ ! -e "$1/specification" ] || echo "has specification"
	[ ! -e "$1/node.sock" ] || echo "has control-socket"
	echo "certificate $(base64 --wrap=0 /etc/twinsite/credentials/node.pem 2>/dev/null)"
	if [ -e "$config" ]; then
		echo "settings $(grep --text --invert-match '^bootstrap' "$config" | checksum)"
		echo "firewall $(firewall_state 2>/dev/null | checksum)"
	fi

	for name in files replaced package firewall due redis; do
		echo "recorded-$name $(cat "$state/$name" 2>/dev/null)"
	done
}

# survey_file KEY PATH
survey_file() {
	[ ! -e "$2" ] || echo "$1 $(checksum <"$2")"
}

# survey_interface NAME
survey_interface() {
	[ -e "/sys/class/net/$1" ] || ip link show dev "$1" >/dev/null 2>&1 || echo "lacks-interface $1"
}

# survey_redis ADDRESS PORT: reports a server there whose reply is not that of a Redis.
survey_redis() {
	first=$(timeout 2 bash -c 'exec 3<>"/dev/tcp/$0/$1"; printf "PING\r\n\r\n" >&3; head -c 1 <&3' "$1" "$2" 2>/dev/null) || true
	case "$first" in
	[A-Za-z\<]) echo "has foreign-server" ;;
	esac
}

# survey_dependency CHECKSUM RELATION: prints the checksum of the package if apt cannot meet its dependency.
survey_dependency() {
	apt-get satisfy --simulate --no-remove "$2" >/dev/null 2>&1 || echo "unmet-$1 $2"
}

# Prints the version that has used the data. After a failed upgrade, that is not the installed version.
version_in_use() {
	process=$(systemctl show --value --property=MainPID twinsite-node)
	# The node is not trusted with root, so its program runs without privileges.
	as_nobody="setpriv --reuid=nobody --regid=nogroup --clear-groups --no-new-privs"
	if running=$({ $as_nobody /proc/self/fd/3 --version 3<"/proc/$process/exe" 9<&-; } 2>/dev/null); then
		echo "$running" | cut -d ' ' -f 2
	else
		version_of twinsite
	fi
}

# survey_version VERSION
survey_version() {
	! dpkg --compare-versions "$(version_in_use)" gt "$1" || printf 'newer-than %s\n' "$1"
}

apt_install() {
	# A power cut may have interrupted the last installation. apt-get reports what this does not repair.
	dpkg --force-confold --configure --pending >/dev/null 2>&1 || true
	quietly apt-get install --yes --quiet --no-install-recommends --no-remove \
		--option DPkg::Lock::Timeout=300 --option DPkg::Options::=--force-confold "$@"
}

# Debian would start its default server at the endpoint's port.
prevent_default_redis() {
	quietly systemctl mask redis-server.service
}

# install_dependencies PACKAGE...
install_dependencies() {
	# One broken source must not block the others.
	apt-get update >/dev/null 2>&1 || true
	apt_install "$@"
}

# install_package CHECKSUM
install_package() {
	[ "$(checksum <"$state/package.deb")" = "$1" ] || fail "the package arrived damaged"
	apt_install --reinstall --allow-downgrades "$state/package.deb"
	record package "$1"
	rm "$state/package.deb"
}

# put_file PATH MODE GROUP BASE64
put_file() {
	copy=$state/previous$1
	mkdir -p "${1%/*}" "${copy%/*}"
	rm -f "$copy"
	[ ! -e "$1" ] || cp --archive "$1" "$copy"
	printf %s "$4" | base64 --decode | write "$1" "$2" "$3"
}

# The meeting instances run as this user. Its group may read their config.js, which has the cookie secret.
add_meeting_user() {
	quietly systemd-sysusers --inline 'u meeting - "meeting server" /opt/meeting'
}

read_units() {
	quietly systemctl daemon-reload
}

# keep_copy PATH: keeps a file that was changed on this host. Earlier copies get numbers.
keep_copy() {
	mkdir -p "$state/overwritten"
	cp --archive --parents --backup=numbered "$1" "$state/overwritten"
}

# restore_file PATH: undoes the last put_file.
restore_file() {
	if [ -e "$state/previous$1" ]; then
		cp --archive --remove-destination "$state/previous$1" "$1"
	else
		rm -f "$1"
	fi
}

check() {
	output=$(twinsite check --config "$config" 2>&1) ||
		fail "$(printf '%s\n' "$output" | grep --invert-match '^warning: \|^node ')"
}

# load_firewall SSH-PORT
load_firewall() {
	if firewall_rules | grep --quiet "^ *tcp dport $1 .*drop"; then
		fail "the firewall would close the SSH port $1; correct that port in the specification, or add --no-firewall"
	fi
	quietly systemctl enable twinsite-firewall
	control reload-or-restart twinsite-firewall
	record firewall "$(firewall_state 2>/dev/null | checksum)"
}

# control VERB UNIT
control() {
	systemctl reset-failed "$2" 2>/dev/null || true
	systemctl "$1" "$2" >/dev/null 2>&1 || fail "\`systemctl $1 $2\` failed; \`journalctl --unit $2\` on that host has the cause"
}

# enable_unit UNIT
enable_unit() {
	quietly systemctl enable "$1"
	control start "$1"
}

install_certificate() {
	quietly twinsite credentials install
}
