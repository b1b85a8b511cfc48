---
# Upload a CloudTrail object with one event named `event`, and run the import as its timer would. Runs on web-1.
- name: Upload {{ event }}
  ansible.builtin.command:
    argv:
      - /usr/lib/replicad/bin/python3
      - -c
      - |
        import boto3, gzip, json, sys, time
        event = {"eventVersion": "1.08", "eventID": sys.argv[1], "eventName": sys.argv[1],
                 "eventSource": "cloudtrail.amazonaws.com", "eventTime": time.strftime("%FT%TZ", time.gmtime())}
        key = time.strftime(f"AWSLogs/111122223333/CloudTrail/us-east-1/%Y/%m/%d/{sys.argv[1]}.json.gz", time.gmtime())
        boto3.client("s3").put_object(Bucket="trail", Key=key, Body=gzip.compress(json.dumps({"Records": [event]}).encode()))
      - "{{ event }}"
  environment: "{{ s3_environment }}"
  changed_when: true

# The first start may only join a run that began before the upload.
- name: Run the import
  ansible.builtin.shell: |
    unit=replicad-import@trail
    systemctl start $unit && systemctl start $unit || { journalctl -u $unit; exit 1; }
  changed_when: true
