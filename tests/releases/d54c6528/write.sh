#!/bin/sh
# Overwrites part of an exported disk with a new pattern, and copies the disk to disk.raw.
# The range moves with each call, and begins and ends inside 64 KiB blocks.
set -e
echo >>writes
calls=$(wc -l <writes)
qemu-io -f raw -c "write -P $calls $((calls * 4096)) 128k" -c flush "$DISK0" >/dev/null
exec "${0%/*}/read.sh"
