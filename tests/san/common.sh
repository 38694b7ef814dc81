# shellcheck shell=bash
# The lab's topology, and the functions that `setup` and `san` share.
# Starting a program is slow under emulation, so these functions prefer the shell's builtins.

export DM_DISABLE_UDEV=1
SAN=/run/san
STORE=$SAN/store
LIO=/sys/kernel/config/target
IQN=iqn.2026-01.test.baton
LIO_LUNS=(lun512 lun4k disk)
declare -A BACKSTORES=([lun512]=$LIO/core/iblock_0/lun512 [lun4k]=$LIO/core/fileio_1/lun4k [disk]=$LIO/core/fileio_1/disk)
# The observer lets `san keys` read a LUN without consuming a host's unit attentions.
declare -A HOST_LUNS=(
  [n1]="lun512 lun4k disk tgt" [n2]="lun512 lun4k disk tgt" [n3]="lun512 lun4k disk" [n4]=lun512
  [observer]="lun512 lun4k disk tgt"
)

die() {
  echo "san: $*" >&2
  exit 1
}

# await DESCRIPTION COMMAND…
await() {
  local deadline=$((SECONDS + 60))
  until "${@:2}"; do
    ((SECONDS < deadline)) || die "timed out waiting for $1"
    sleep 0.1
  done
}

# holds FILE TEXT
holds() {
  local line
  { read -r line <"$1"; } 2>/dev/null && [ "$line" = "$2" ]
}

# symlinks TARGET LINK [TARGET LINK]…
symlinks() {
  perl -e 'while (my ($to, $link) = splice @ARGV, 0, 2) { symlink $to, $link or die "$link: $!\n" }' "$@"
}

# Prints the table of the device behind lun512. Reads and flushes are never delayed.
delay_table() {
  local sectors
  read -r sectors </sys/block/loop0/size
  echo "0 $sectors delay /dev/loop0 0 0 /dev/loop0 0 $1 /dev/loop0 0 0"
}

# load_path HOST LUN PATH sets `disk` to the path's name, such as sdc.
load_path() { read -r disk <"$SAN/state/$1.$2.$3"; }

# load_map_table HOST LUN sets `table`.
load_map_table() {
  local path disk sectors devices=""
  for path in 1 2; do
    load_path "$1" "$2" $path
    devices+=" /dev/$disk 1"
  done
  read -r sectors <"/sys/block/$disk/size"
  # shellcheck disable=SC2034
  table="0 $sectors multipath 1 queue_if_no_path 0 1 1 round-robin 0 2 1$devices"
}

# LIO saves reservations by itself, but user space must load them before it exports the LUN.
restore_reservations() {
  local line record=""
  [ -f "/var/target/pr/aptpl_$2" ] || return 0
  while read -r line; do
    case $line in
      PR_REG_START:*) record="" ;;
      PR_REG_END:*) echo -n "${record#,}" >"$1/pr/res_aptpl_metadata" ;;
      *) record+=,$line ;;
    esac
  done <"/var/target/pr/aptpl_$2"
}

start_backstores() {
  local number lun store serial
  mkdir -p "${BACKSTORES[@]}"
  for number in "${!LIO_LUNS[@]}"; do
    lun=${LIO_LUNS[number]} serial=ba70000$number
    store=${BACKSTORES[$lun]}
    if [ "$lun" = lun512 ]; then
      echo udev_path=/dev/mapper/backing >"$store/control"
    else
      echo "fd_dev_name=$STORE/$lun,fd_dev_size=$(stat -c %s "$STORE/$lun")" >"$store/control"
    fi
    echo 1 >"$store/enable"
    echo "$serial" >"$store/wwn/vpd_unit_serial"
    [ "$lun" != lun4k ] || echo 4096 >"$store/attrib/block_size"
    echo 1 >"$store/attrib/emulate_tpu"
    echo 1 >"$store/attrib/emulate_tpws"
    restore_reservations "$store" "$serial"
  done
}

# Each portal has its own group, and is thus a separate target port. Within one group, LIO lets a registration of one
# session admit the initiator's other sessions, which would hide a path that was left unregistered.
start_lio() {
  local path group number lun host directories=() links=()
  start_backstores
  for path in 1 2; do
    group=$LIO/iscsi/$IQN:lio/tpgt_$path
    for number in "${!LIO_LUNS[@]}"; do
      lun=${LIO_LUNS[number]}
      directories+=("$group/lun/lun_$number")
      links+=("${BACKSTORES[$lun]}" "$group/lun/lun_$number/link")
      for host in "${!HOST_LUNS[@]}"; do
        [[ " ${HOST_LUNS[$host]} " = *" $lun "* ]] || continue
        directories+=("$group/acls/$IQN:$host/lun_$number")
        links+=("$group/lun/lun_$number" "$group/acls/$IQN:$host/lun_$number/link")
      done
    done
  done
  mkdir -p "${directories[@]}"
  symlinks "${links[@]}"
  for path in 1 2; do
    group=$LIO/iscsi/$IQN:lio/tpgt_$path
    echo 0 >"$group/attrib/authentication"
    echo 0 >"$group/param/DefaultTime2Wait"
    echo 1 >"$group/enable"
    mkdir "$group/np/127.0.0.$path:3260"
  done
}

stop_lio() {
  local target=$LIO/iscsi/$IQN:lio group
  # The initiators reconnect at once. The portals close first, so that no login races with the teardown.
  rmdir "$target"/tpgt_*/np/*
  for group in "$target"/tpgt_*; do echo 0 >"$group/enable"; done
  rm "$target"/tpgt_*/acls/*/lun_*/link "$target"/tpgt_*/lun/*/link
  rmdir "$target"/tpgt_*/acls/*/lun_* "$target"/tpgt_*/{acls,lun}/* "$target"/tpgt_* "$target" "${BACKSTORES[@]}"
}
