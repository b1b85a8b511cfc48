# Starter rules for replicad; see docs/reference/rules.md. Remove those for logs that you do not have, and adjust the
# thresholds. Add `stream` to each rule, so that other writers cannot imitate its events.

# Environment variables that contain Apprise URLs, such as [SLACK_URL, MAIL_URL].
notify: []

rules:
  # Servers that accept only keys log ssh_abort instead of a failed login. One wrong password can log both, so the two
  # are counted separately. event.count includes the lines that syslog has collapsed.
  ssh-guessing:
    description: One address keeps failing to log in.
    query: '@program:sshd ((event.action:ssh_login event.outcome:failure) OR event.action:ssh_abort)'
    by: [source.ip, event.action]
    sum: event.count
    above: 20
    within: 10m
    quiet: 1h
  ssh-guessing-network:
    description: One IPv4 network keeps failing to log in.
    query: >-
      @program:sshd ((event.action:ssh_login event.outcome:failure) OR event.action:ssh_abort)
      source.network:* NOT source.site:*
    by: [source.network, event.action]
    sum: event.count
    above: 50
    within: 10m
    quiet: 1h
  ssh-guessing-site:
    description: One IPv6 /48 keeps failing to log in.
    query: '@program:sshd ((event.action:ssh_login event.outcome:failure) OR event.action:ssh_abort) source.site:*'
    by: [source.site, event.action]
    sum: event.count
    above: 50
    within: 10m
    quiet: 1h
  # Only existing accounts, because an unknown name may be a password that was typed at the wrong prompt.
  ssh-guessing-account:
    description: One account is the target of many failed logins.
    query: >-
      @program:sshd ((event.action:ssh_login event.outcome:failure) OR event.action:ssh_abort)
      user.name:* NOT ssh.invalid_user:true
    by: [user.name, event.action]
    sum: event.count
    above: 50
    within: 10m
    quiet: 1h
  ssh-failures:
    description: Many logins fail across all addresses.
    query: '@program:sshd ((event.action:ssh_login event.outcome:failure) OR event.action:ssh_abort)'
    sum: event.count
    above: 200
    within: 10m
    quiet: 1h
  ssh-new-address:
    description: An account has logged in from an address that it has not used for 30 days.
    query: '@program:sshd event.action:ssh_login event.outcome:success'
    by: [user.name, source.ip]
    new: 30d
    severity: info
  ssh-root-password:
    description: Someone has logged in as root without a key.
    query: '@program:sshd event.action:ssh_login event.outcome:success user.name:=root NOT ssh.method:publickey'
    by: [source.ip]
    quiet: 1h
    severity: critical
  ssh-logs-missing:
    description: No SSH login has been logged, so the other SSH rules may see nothing.
    query: '@program:sshd event.action:(ssh_login OR ssh_abort)'
    silent: 7d

  sudo-denied:
    description: sudo has refused a command.
    query: '@program:sudo event.action:sudo event.outcome:failure'
    by: [user.name]
    quiet: 1h
  sudo-unreadable:
    description: A line from sudo cannot be parsed, so it may disguise a command.
    query: '@maybe_program:sudo sudo'
    by: ['@author']
    quiet: 1h
  sudo-use:
    query: '@program:sudo event.action:sudo'
    review: daily

  account-created:
    description: A Linux account has been created.
    query: '@program:useradd event.action:user_created event.outcome:success'
    show: [user.target.name]
  account-with-uid-0:
    description: An account has received root's user ID.
    query: '@program:(useradd OR usermod) (user.target.id:0 OR user.changes.id:0)'
    show: [user.target.name]
    severity: critical
  admin-group-joined:
    description: An account has joined a group that can become root.
    query: >-
      @program:(useradd OR usermod OR gpasswd) event.action:(group_member_added OR group_modified)
      group.name:(root OR sudo OR wheel OR admin OR docker)
    show: [user.target.name, group.name]
    severity: critical

  aws-trail-changed:
    description: A CloudTrail trail has been stopped, deleted or changed.
    query: >-
      eventSource:cloudtrail.amazonaws.com eventName:(StopLogging OR DeleteTrail OR UpdateTrail OR PutEventSelectors)
      NOT errorCode:*
    show: [event.action, user.name, source.ip]
    severity: critical
  aws-root-use:
    description: Someone is using an AWS account's root user.
    query: 'userIdentity.type:Root NOT userIdentity.invokedBy:* NOT eventType:AwsServiceEvent'
    by: [userIdentity.accountId, source.ip]
    show: [event.action]
    quiet: 1h
    severity: critical
  aws-login-without-mfa:
    description: An IAM user has signed in to the console without a second factor.
    query: 'eventName:ConsoleLogin userIdentity.type:IAMUser additionalEventData.MFAUsed:No event.outcome:success'
    by: [user.name]
    show: [source.ip]
    quiet: 1d
  aws-denials:
    description: One identity is denied many calls, as when stolen keys are being tried.
    query: 'eventSource:* errorCode:(AccessDenied* OR *UnauthorizedOperation)'
    by: [user.name]
    above: 50
    within: 10m
    quiet: 1h

  kubernetes-exec:
    description: Someone has run a command in a container.
    query: 'objectRef.resource:pods objectRef.subresource:(exec OR attach)'
    by: [user.name, objectRef.namespace]
    quiet: 1h
  kubernetes-cluster-role-bound:
    description: A role has been granted across the whole cluster.
    query: 'objectRef.resource:clusterrolebindings verb:(create OR update OR patch) event.outcome:success'
    show: [user.name, objectRef.name]

  # These require audit.events in the nodes' configuration.
  replicad-settings-changed:
    description: The audit settings, retention, keys or tokens of replicad have changed.
    query: '@header.replicad\:event:(audit OR retention OR keys OR tokens OR timestamps) NOT present:*'
    by: [event]
    quiet: 10m
  replicad-failed-logins:
    description: Many requests to replicad have an invalid token.
    query: '@header.replicad\:event:logins'
    sum: count
    above: 100
    within: 10m
    quiet: 1h
