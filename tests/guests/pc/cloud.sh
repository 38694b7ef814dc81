#!/bin/sh
# Makes a small cloud image: Debian 12 with systemd, cloud-init, QEMU's guest agent and PostgreSQL. Needs root.
. "$(dirname "$0")/common.sh"

# From where this host has Debian itself.
apt-get indextargets --no-release-info --format 'deb $(REPO_URI) $(RELEASE) main' | grep -E ' bookworm(-security)? ' | sort -u >sources.list
apt-config dump Acquire::http Acquire::https >apt.conf
# In mounts of its own: what it mounts in `root` must be gone when that folder is removed, however it ended.
unshare --mount mmdebstrap --variant=apt --aptopt=apt.conf \
  --include=systemd-sysv,udev,dbus,cloud-init,openssh-server,qemu-guest-agent,linux-image-cloud-amd64,zstd,e2fsprogs \
  --include=netplan.io,iproute2,sudo,postgresql \
  --dpkgopt='path-exclude=/usr/lib/*/libLLVM*' --dpkgopt='path-exclude=/usr/lib/*/libz3*' --dpkgopt='path-exclude=*/llvmjit*' \
  --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
  bookworm root sources.list
echo 'LABEL=root / ext4 defaults 0 0' >root/etc/fstab
echo localhost >root/etc/hostname
# Nothing of this host, and nothing that two machines must not share.
rm -f root/etc/ssh/ssh_host_* root/etc/resolv.conf root/etc/apt/apt.conf.d/99mmdebstrap root/var/lib/dbus/machine-id
: >root/etc/machine-id
# An emulated processor may look for the primes of other keys for a minute.
echo 'ssh_genkeytypes: [ed25519]' >root/etc/cloud/cloud.cfg.d/90_keys.cfg
# Only the acceptance test starts PostgreSQL. Its JIT compiler is excluded above to keep the image within 1 GiB.
systemctl --quiet --root=root disable postgresql
systemctl --quiet --root=root enable systemd-networkd

unpack debian $LOADERS
boot_files root/boot/vmlinuz-* root/boot/initrd.img-* "root=LABEL=root rw console=ttyS0 quiet no_timer_check"
mke2fs -q -t ext4 -L root -d root root.ext4 959M
disk out/cloud.qcow2 64 root.ext4
