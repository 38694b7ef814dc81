#!/bin/sh
# Builds the root file system of the acceptance test's hosts: a minimal Debian 13. Needs root.
# The hosts have no route to a mirror, so the Debian packages that docs/how-to/install.md installs are already included.
set -eu
mkdir out

# shellcheck disable=SC2016 # apt expands these fields.
mirror=$(apt-get indextargets --no-release-info --format '$(RELEASE) $(REPO_URI)' | awk '/^(bookworm|trixie) / { print $2; exit }')
apt-config dump Acquire::http Acquire::https >apt.conf
# Debian ships pgbench in the server's package.
pgbench='cd /tmp && apt-get download postgresql-17 && dpkg --fsys-tarfile *.deb | tar -xC / --wildcards */bin/pgbench && rm *.deb'
unshare --mount mmdebstrap --variant=apt --aptopt=apt.conf \
  --include=systemd-sysv,dbus,sudo,iproute2,nftables,iputils-ping,procps,openssh-client,postgresql-client \
  --include=chrony,qemu-system-x86,qemu-utils,ovmf,swtpm \
  --customize-hook="chroot \"\$1\" sh -c '$pgbench'" \
  --dpkgopt=force-unsafe-io trixie out/root "deb $mirror trixie main"
rm -f out/root/etc/resolv.conf out/root/etc/apt/apt.conf.d/99mmdebstrap out/root/var/lib/dbus/machine-id
: >out/root/etc/machine-id
: >out/root/etc/apt/sources.list
ln -s /usr/lib/postgresql/17/bin/pgbench out/root/usr/local/bin
# There is no time server either.
sed -i '/^pool /d' out/root/etc/chrony/chrony.conf
chroot out/root useradd --create-home --shell /bin/bash admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >out/root/etc/sudoers.d/admin
