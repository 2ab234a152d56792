# Process 1 of a host, in namespaces of its own. Arguments: its name, its address, the folder that all hosts share, 1 if
# a user without rights works there, and the directories that the host has to see.
# The services start when stdin is closed: before that, there is no network.
set -eu
umask 022
name=$1 address=$2 shared=$3 has_guest=$4
hostname "$name"

# Local disks. What has to be seen and lies below /tmp is bound into the new /tmp first.
mount -t tmpfs "$name" "$shared/local"
shift 4
for folder in "$@"; do
    case $folder in /tmp/*)
        mkdir -p "$shared/local/${folder#/tmp/}"
        mount --bind "$folder" "$shared/local/${folder#/tmp/}"
    esac
done
mount --rbind "$shared/local" /tmp
# A user without rights must reach these directories too. So a closed directory above one is replaced by an open one,
# which holds only them.
for folder in "$@"; do
    above=$(dirname "$folder")
    while [ "$has_guest" = 1 ] && [ "$above" != / ]; do
        if [ -z "$(find "$above" -maxdepth 0 -perm -o+x)" ]; then
            opened=$(mktemp -d)
            mount -t tmpfs -o mode=755 "$name" "$opened"
            for each in "$@"; do
                case $each in "$above"/*)
                    mkdir -p "$opened/${each#"$above"/}"
                    mount --rbind "$each" "$opened/${each#"$above"/}"
                esac
            done
            mount --rbind "$opened" "$above"
        fi
        above=$(dirname "$above")
    done
done
mount -t tmpfs "$name" /run
mount -t tmpfs "$name" /dev/shm
mount --bind "$shared/hosts" /etc/hosts
mount --bind "$shared/passwd" /etc/passwd

cat >/dev/null
ip link set lo up
ip address add "$address/24" dev eth0
ip link set eth0 up
mkdir /run/munge /run/slurm
printf '#!/bin/sh\n[ ! -e /run/broken ]\n' >/run/prolog  # a test breaks a node by this file
chmod +x /run/prolog
munged --key-file="$shared/munge.key" --log-file=/run/munge/log --seed-file=/run/munge/seed --pid-file=/run/munge/pid
dropbear -s -r "$shared/host.key" -P /run/dropbear.pid
if [ "$name" = head ]; then slurmctld -c; else slurmd -N "$name"; fi
while :; do sleep 1000 & wait $!; done  # the shell also reaps what others leave behind
