//! A host of [`Hosts`] as a virtual machine in QEMU. It is emulated, so it needs no KVM.

use super::SOON;
use super::hosts::{DESK, Hosts};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use twinsite_tests::{build_folder, require, require_file, retry};

/// The guest's hardware address.
pub(super) const GUEST_MAC: [u8; 6] = [2, 0, 0, 0, 1, 1];
/// The switch's port of the guest.
pub(super) const GUEST_PORT: &str = "guest";

/// Packs the guest's files. Its variables are `KIT`, `NODE_FOLDER` and `ADDRESS`.
const PACK: &str = r#"
version=$(ls "$KIT/lib/modules")
mkdir -p root/bin root/proc root/sys root/dev root/etc root/run/twinsite "root/lib/modules/$version"
cp "$KIT/bin/busybox" "$KIT/twinsite" root/bin
cp -r "$NODE_FOLDER" root/etc/twinsite
cp --parents --dereference $(ldd "$KIT/twinsite" | grep -o '/[^ ]*') root
for module in 'virtio*' '*failover' nfnetlink nf_tables libcrc32c '*_diag' tun; do
  find "$KIT/lib/modules" -name "$module.ko" -exec cp {} "root/lib/modules/$version" ';'
done

cat > root/init <<END
#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc none /proc; mount -t sysfs none /sys; mount -t devtmpfs none /dev
depmod; modprobe -a virtio_pci virtio_net nf_tables tcp_diag tun
ip link set lo up; ip link set eth0 up
ip address add $ADDRESS/8 dev eth0; ip route add 203.0.113.0/24 dev eth0
ulimit -n 65536
nc -ll -p 2323 -e sh &
twinsite guardian --config /etc/twinsite/node.toml &
while :; do twinsite node --config /etc/twinsite/node.toml; sleep 1; done
END
chmod +x root/init
cp "$KIT"/boot/vmlinuz-* kernel
cd root; find . | "$KIT/bin/busybox" cpio -o -H newc > ../initrd
"#;

/// A running guest. It ends with the namespace of the switch.
pub(super) struct Guest {
    address: &'static str,
    monitor: BufReader<UnixStream>,
}

/// Returns the folder with a kernel, busybox and an optimised program. Skips the test without it.
pub(super) fn kit() -> Option<PathBuf> {
    require("qemu-system-x86_64")?;
    let folder = build_folder().with_file_name("guest");
    require_file(folder.join("twinsite").to_str()?)?;
    Some(folder)
}

impl Guest {
    /// Starts a node and its guardian from this folder on the operator's machine.
    pub(super) fn boot(hosts: &Hosts, address: &'static str, node_folder: &str) -> Self {
        let kit = kit().unwrap();
        let variables = format!(
            "KIT={} NODE_FOLDER={node_folder} ADDRESS={address}",
            kit.display()
        );
        hosts.run(DESK, &format!("{variables}\n{PACK}"));

        let mac = GUEST_MAC.map(|byte| format!("{byte:02x}")).join(":");
        hosts.run(
            "switch",
            &format!(
                "ip tuntap add {GUEST_PORT} mode tap; ip link set {GUEST_PORT} master br0 up
             nice -n -5 qemu-system-x86_64 -daemonize -accel tcg -cpu Westmere,+rdrand -m 600 \
               -nodefaults -display none -serial file:guest.log \
               -qmp unix:monitor,server=on,wait=off \
               -netdev tap,id=card,ifname={GUEST_PORT},script=no,downscript=no \
               -device virtio-net-pci,netdev=card,mac={mac},romfile= \
               -kernel kernel -initrd initrd \
               -append 'console=ttyS0 quiet mitigations=off no_timer_check cryptomgr.notests'"
            ),
        );

        let monitor = UnixStream::connect(hosts.folder.path().join("monitor")).unwrap();
        let mut guest = Self {
            address,
            monitor: BufReader::new(monitor),
        };
        guest.order("qmp_capabilities");

        retry("the guest's node", SOON, || {
            let log = fs::read_to_string(hosts.folder.path().join("guest.log")).unwrap_or_default();
            let connect = format!("timeout 1 bash -c 'exec 3<>/dev/tcp/{address}/7100'");
            hosts
                .shell(DESK, &connect)
                .status
                .success()
                .then_some(())
                .ok_or(log)
        });
        guest
    }

    /// Sends a command to the hypervisor, such as `stop` or `cont`, and waits for its result.
    pub(super) fn order(&mut self, command: &str) {
        writeln!(self.monitor.get_mut(), r#"{{"execute": "{command}"}}"#).unwrap();
        let mut lines = (&mut self.monitor).lines().map(Result::unwrap);
        assert!(
            lines.any(|line| line.starts_with(r#"{"return""#)),
            "{command}"
        );
    }

    /// Runs a shell command in the guest, and returns its output.
    pub(super) fn run(&self, hosts: &Hosts, command: &str) -> String {
        fs::write(
            hosts.folder.path().join("command"),
            format!("{command}; exit\n"),
        )
        .unwrap();
        let port = format!("/dev/tcp/{}/2323", self.address);
        hosts.run(
            DESK,
            &format!("bash -c 'exec 3<>{port}; cat command >&3; cat <&3'"),
        )
    }
}
