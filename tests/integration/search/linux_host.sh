#!/usr/bin/env bash
# Start a disposable host for linux_host.py: linux_host.sh ROOT
#
# ROOT contains either just rsyslog, or an entire system whose programs replace those of this machine.
# The logs are written to the current directory. The host shuts down when standard input is closed.
set -euo pipefail
[ $$ -eq 1 ] || { echo "this script must run in the namespaces that linux_host.py creates" >&2 && exit 1; }
umask 022

mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/{dev,rsyslog,sshd,systemd/journal}
mount --bind "$1" /run/rsyslog
mount --bind . /var/log
if [ -x "$1/usr/sbin/sshd" ]; then
    cp -a "$1/etc" /run/etc
    mount --bind -o ro "$1/usr" /usr
else
    cp -a /etc /run/etc
fi
mount --bind /run/etc /etc
for device in null zero random urandom tty; do
    touch /run/dev/$device
    mount --bind /dev/$device /run/dev/$device
done
ln -s /run/systemd/journal/dev-log /run/dev/log
mount --rbind /run/dev /dev
for directory in /home /var/lib/nginx /var/lib/sudo; do
    mount -t tmpfs -o mode=755 tmpfs $directory
done
ip link set lo up
hostname web-1
echo '127.0.0.1 localhost web-1' >/etc/hosts
echo 0123456789abcdef0123456789abcdef >/etc/machine-id
ln -sf /usr/share/zoneinfo/UTC /etc/localtime

for user in mira bo deploy Deploy; do
    sed -i "/^$user:/d" /etc/passwd /etc/shadow
    useradd --badname --no-log-init --no-user-group --home-dir /home $user
    echo $user:right | chpasswd --crypt-method SHA256
done
echo 'auth required pam_unix.so nodelay' >/etc/pam.d/common-auth
sed -i '/pam_motd\|pam_loginuid\|pam_systemd/d' /etc/pam.d/{sshd,common-session}
cat >/etc/sudoers <<'EOF'
Defaults !mail_no_user, passwd_tries=1
mira, deploy, Deploy ALL = (ALL) NOPASSWD:SETENV: /usr/bin/echo, /usr/bin/id
EOF

cat >/etc/rsyslog.conf <<'EOF'
module(load="imuxsock" SysSock.Name="/run/systemd/journal/syslog")
auth,authpriv.* /var/log/auth.log
auth,authpriv.* @127.0.0.1:514
EOF
# This setting is global, so it needs a second instance.
cat >/etc/rsyslog-reduced.conf <<'EOF'
$RepeatedMsgReduction on
module(load="imudp")
input(type="imudp" address="127.0.0.1" port="514")
auth,authpriv.* /var/log/reduced.log;RSYSLOG_TraditionalFileFormat
EOF
echo 512 >/proc/sys/net/unix/max_dgram_qlen # journald drops forwarded messages when the queue is full
for config in /etc/rsyslog-reduced.conf /etc/rsyslog.conf; do
    /run/rsyslog/usr/sbin/rsyslogd -iNONE -f $config -M /run/rsyslog/usr/lib/*-linux-*/rsyslog
done
printf '%s\n' '[Journal]' Storage=volatile ForwardToSyslog=yes ReadKMsg=no Audit= >/etc/systemd/journald.conf
/lib/systemd/systemd-journald &

for key in host known unknown; do
    ssh-keygen -q -t ed25519 -N '' -f /run/$key
done
printf '%s\n' '#!/bin/sh' 'echo "$PASSWORD"' >/run/askpass
chmod +x /run/askpass
cat >/etc/ssh/sshd_config <<'EOF'
Port 22
Port 2222
HostKey /run/host
KexAlgorithms curve25519-sha256
AuthorizedKeysFile /run/known.pub
TrustedUserCAKeys /run/host.pub
DenyUsers games
UsePAM yes
Match LocalPort 2222
    PasswordAuthentication no
    KbdInteractiveAuthentication no
EOF
if /usr/sbin/sshd -t -o PerSourcePenalties=no 2>/dev/null; then # OpenSSH 9.8 and later block repeat offenders
    sed -i '1i PerSourcePenalties no' /etc/ssh/sshd_config
fi
/usr/sbin/sshd

mkdir /var/log/nginx
cat >/etc/nginx/nginx.conf <<'EOF'
events {}
http {
    access_log /var/log/access.log;
    error_log /var/log/error.log;
    server {
        location = / { return 200; }
        location /api { return 502; }
        location /private { auth_basic private; auth_basic_user_file /etc/passwd; }
        location / { return 404; }
    }
}
EOF
nginx

echo ready
read -r || true
