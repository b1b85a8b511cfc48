---
all:
  vars:
    lab_number: 37
    replicad_backup_dir: "{{ lab_dir }}/backups"
    # A run selects and changes the entries with --extra-vars.
    replicad_imports: "{{ [trail_entry] + ([files_entry] if files_host else []) }}"
    trail_name: trail
    trail_secret: "{{ s3_environment.AWS_SECRET_ACCESS_KEY }}"
    files_host: log-1
    trail_entry:
      name: "{{ trail_name }}"
      from: s3://trail/AWSLogs
      stream: aws
      environment: "{{ s3_environment | combine({'AWS_SECRET_ACCESS_KEY': trail_secret}) }}"
      heartbeat_url: http://198.18.37.11:8000/?hidden-beat
    files_entry:
      name: files
      from: /srv/100% $HOME's logs
      host: "{{ files_host }}"
      groups: [adm]
      options: [--exclude, "skip *", --header, "note={{ awkward_text }}"]
    awkward_text: >-
      a  "b" 'c' $HOME ${HOME} %i \n * ;
    s3_environment:
      AWS_ENDPOINT_URL: http://198.18.37.11:9000
      AWS_ACCESS_KEY_ID: importer
      AWS_SECRET_ACCESS_KEY: hidden-"$'%\key
  children:
    replicad:
      children:
        replicad_master:
          hosts:
            log-1: {ansible_host: 198.18.37.11, lab_release: bookworm}
    replicad_gateways:
      hosts:
        web-1:
          ansible_host: 198.18.37.12
          lab_release: "{{ lookup('ansible.builtin.env', 'RELEASES') | default('trixie', true) | split | last }}"
        web-2: {ansible_host: 198.18.37.13, lab_release: bullseye}
