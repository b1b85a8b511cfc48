#!/usr/bin/env bash
# Make the real and forged authentication attempts that authentication.yml counts.
set -euo pipefail
cd /

useradd mira
useradd --create-home bo
printf '%s\n' 'Defaults passwd_tries=1' 'mira ALL = NOPASSWD: ALL' >/etc/sudoers.d/attempts

# fail_login SOURCE USER: /bin/echo answers the password prompt with the prompt itself.
fail_login() {
    echo "User \"$2\"" >/run/attempts.conf # ssh rejects unusual user names on its command line
    SSH_ASKPASS=/bin/echo SSH_ASKPASS_REQUIRE=force ssh -n -F /run/attempts.conf -b "$1" -o StrictHostKeyChecking=no \
        -o PreferredAuthentications=password -o NumberOfPasswordPrompts=1 127.0.0.1 true || [ $? -eq 255 ]
}
fail_login 127.0.0.2 mira
fail_login 127.0.0.2 admin
fail_login 127.0.0.3 'x from 10.0.0.1 port 1 ssh2'

# journald can identify only a running process. The first command lasts until journald has read its entry. For the
# second, journald identifies sudo during PAM's delay after the wrong password.
runuser -u mira -- sudo sh -c 'journalctl --sync' ' ; USER=nobody'
runuser -u bo -- sudo --stdin id <<<wrong || [ $? -eq 1 ]

# forge TAG MESSAGE: send the message with logger, and with a copy of logger that is named after the real program.
forge() {
    install /usr/bin/logger "/home/bo/$1"
    for program in /usr/bin/logger "/home/bo/$1"; do
        {
            echo "$2"
            timeout 60 sh -c "until journalctl --quiet --identifier $1 _EXE=$program | grep -q .; do sleep 0.1; done"
        } | runuser -u bo -- "$program" -i --priority auth.info --tag "$1"
    done
}
forge sshd 'Failed password for forged from 10.0.0.2 port 1 ssh2'
forge sudo 'forged : PWD=/ ; USER=root ; COMMAND=/usr/bin/id'
