---
# The playbooks under test do not see this file. They use the guide's inventory.
all:
  hosts:
    lost: {ansible_host: 198.18.36.10} # node-1 until the recovery
    node-1: {ansible_host: 198.18.36.11}
    node-2: {ansible_host: 198.18.36.12}
    node-3: {ansible_host: 198.18.36.13}
    outside: {ansible_host: 198.18.36.20} # the timestamp authority and the S3 server
  vars:
    lab_number: 36
    lab_release: bookworm
    s3_environment:
      AWS_ENDPOINT_URL: http://198.18.36.20:9000
      AWS_ACCESS_KEY_ID: YOUR_KEY_ID
      AWS_SECRET_ACCESS_KEY: YOUR_SECRET
    guide_text: >-
      {{ lookup('ansible.builtin.file', lab_project ~ '/docs/operate/single-host.md')
         | replace('node-1.example.org', '198.18.36.10') | regex_replace('node-(?=[23][.]example)', '198.18.36.1')
         | replace('https://s3.example.org', s3_environment.AWS_ENDPOINT_URL)
         | replace('tsa.example.org', '198.18.36.20') | replace('.example.org', '')
         | replace('replicad_archive_every: 15m', 'replicad_archive_every: 1s')
         | replace('--since 1h --until 30m', '--since $(cat since) --until $(cat until)') }}
    guide_inventory: "{{ guide_text | regex_findall('(?s)```yaml\n(.*?)```') | first }}"
    # The commands of each section, by its heading.
    guide: "{{ dict(guide_text | regex_findall('(?s)\n## (.*?)\n.*?```sh\n(.*?)\n```')) }}"
