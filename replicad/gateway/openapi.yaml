# The gateway serves this as /openapi.json. tests/integration/gateway/test_gateway_openapi.py compares it with the server.
openapi: 3.0.3
info:
  title: replicad gateway
  version: set by the gateway
  description: >-
    replicad is a replicated, append-only log. Each message that you post is stored as a record with a sequential
    offset, starting at 0. Unknown query parameters and unknown Replicad-* headers are rejected. Every GET endpoint also
    supports HEAD.
  license: {name: Apache-2.0}
security: [{bearer: []}, {basic: []}]

paths:
  /v1/messages:
    post:
      operationId: post
      summary: Append a message
      description: >-
        Requires the `writer` role. If a node fails, the gateway retries on another node with the same ID. In an error
        response, `applied` indicates whether the message is in the log. If that field is missing or no response
        arrives, the outcome is unknown; retry with the same ID.
      parameters:
        - $ref: "#/components/parameters/post_stream"
        - name: id
          in: query
          description: >-
            An alternative to Idempotency-Key for webhooks. The ID is derived from the token's name, the content and the
            request headers selected with header:NAME. Use `body` to deduplicate identical bodies.
          schema: {type: array, maxItems: 16, items: {type: string, pattern: "^(body|header:.+)$"}}
        - name: header
          in: query
          description: For webhooks. KEY:NAME copies the request header NAME into the record header KEY.
          schema: {type: array, maxItems: 16, items: {type: string, pattern: "^[^:]+:"}}
        - name: Idempotency-Key
          in: header
          description: >-
            The message ID, which is unique within the log and can be up to 128 characters long, excluding the stream
            prefix. The "replicad:" prefix is reserved. If you omit this header, the gateway generates an ID, so you
            cannot safely retry after a lost response.
          schema: {type: string, minLength: 1, maxLength: 193, pattern: "^[ -~]+$"}
          example: order-17
        - name: Replicad-Headers
          in: header
          description: Record headers, as comma-separated KEY=VALUE pairs. Keys and values are percent-encoded.
          schema: {type: string}
          example: kind=order,shop=north
        - name: Replicad-Write-Concern
          in: header
          description: >-
            How many nodes must have the record on disk. Defaults to the master's setting, usually majority.
          schema: {type: string, pattern: "^(majority|all|0*[1-9][0-9]*)?$", maxLength: 9}
        - name: Replicad-Timeout-Ms
          in: header
          description: How long the gateway keeps retrying and the master waits for the write concern.
          schema: {type: integer, minimum: 1, maximum: 60000, default: 20000}
        - name: Replicad-Expected-Size
          in: header
          description: Append only if the log size equals this value; otherwise, fail with 412.
          schema: {$ref: "#/components/schemas/Offset"}
      requestBody:
        description: >-
          The payload, stored verbatim regardless of Content-Type. The default size limit is 1 MiB. A body with a
          `Content-Encoding` is decompressed first.
        content:
          application/octet-stream:
            schema: {type: string, format: binary}
      responses:
        "201":
          description: The message was appended.
          content: {application/json: {schema: {$ref: "#/components/schemas/Posted"}}}
        "200":
          description: An earlier request or attempt already stored the same message.
          content: {application/json: {schema: {$ref: "#/components/schemas/Posted"}}}
        "4XX":
          description: >-
            This request appended nothing. 409: the ID already exists with different content (ID_CONFLICT), or its
            record was erased (ERASED). 412: the log size differs from the expected size.
            413: the message is too large. 415: unsupported Content-Encoding. 408, 429: retry.
          content: {application/problem+json: {schema: {$ref: "#/components/schemas/PostProblem"}}}
        "5XX":
          description: Check `applied` and retry with the same ID.
          content: {application/problem+json: {schema: {$ref: "#/components/schemas/PostProblem"}}}

  /v1/batch:
    post:
      operationId: batch
      summary: Append JSON objects or lines from a batch or file
      description: >-
        Requires the `writer` role. Each entry is stored verbatim as a record. Specify `id` to deduplicate resent
        entries. Pointers use JSON Pointer syntax (RFC 6901).
      parameters:
        - $ref: "#/components/parameters/post_stream"
        - &stream_from
          name: stream_from
          in: query
          description: >-
            An alternative to `stream` that routes entries individually. The value at this pointer is appended to
            `stream_prefix` to form the stream name. If the value is missing, invalid or not permitted, `_unassigned` is
            used instead, so the token must have access to that stream.
          schema: {type: string, pattern: "^/"}
        - &stream_prefix
          name: stream_prefix
          in: query
          description: Required with `stream_from`. A stream name followed by a dot, such as `tenant.`.
          schema: {type: string, pattern: "^[a-z0-9._-]{1,52}[.]$"}
        - &id_pointers
          name: id
          in: query
          description: Pointers to the values that identify an entry.
          schema: {type: array, maxItems: 16, items: {type: string, pattern: "^/"}}
          example: [/id]
        - &header_pointers
          name: header
          in: query
          description: Record headers to extract from each entry, as KEY:POINTER.
          schema: {type: array, maxItems: 16, items: {type: string, pattern: "^[^:]+:/"}}
          example: ["user:/user/name"]
        - {name: each, in: query, description: A pointer to the array of entries., schema: {type: string, pattern: "^(/|$)"}}
        - $ref: "#/components/parameters/unwrap"
        - $ref: "#/components/parameters/timezone"
        - $ref: "#/components/parameters/year"
        - $ref: "#/components/parameters/program"
        - name: file
          in: query
          description: >-
            Import the body as a file with this name, with no size limit. Entries without an ID are identified by their
            position in the file. Fails with 409 if an entry was imported with a different timezone, year or program.
            With `log`, up to 16 names under which the file may already have been imported.
          schema: {type: string, minLength: 1, maxLength: 2048}
        - name: log
          in: query
          description: >-
            Like `file`, but entries are identified by this name and the content up to each entry, so that all rotated
            files of a log can share the name.
          schema: {type: string, minLength: 1, maxLength: 2048}
        - name: label
          in: query
          description: Requires `log`. Headers for every record, as KEY=VALUE. They are not part of the IDs.
          schema: {type: array, maxItems: 32, items: {type: string, pattern: "^[^=]+="}}
        - name: file_date
          in: query
          description: Requires `log`. When the file was written, which determines the year of lines that have none.
          schema: {type: string, format: date}
        - name: modified
          in: query
          description: Like `file_date`, but sets a year only where the nodes would assume another.
          schema: {type: string, format: date}
        - name: skip
          in: query
          description: Requires `log`. Ascending ranges of entries that are not stored, such as 1-500.
          schema: {type: array, maxItems: 64, items: {type: string, pattern: "^[0-9]{1,12}-[0-9]{1,12}$"}}
        - {name: lookup, in: query, description: Requires `log`. Store nothing., schema: {type: string, enum: ["true"]}}
      requestBody:
        description: >-
          Limited to 16 MiB unless `file` or `log` is set. Any Content-Type is accepted, optionally compressed with gzip, deflate
          or zstd.
        content: {application/octet-stream: {schema: {type: string, format: binary}}}
      responses:
        "200": {$ref: "#/components/responses/Stored"}
        default: {$ref: "#/components/responses/Refused"}

  /v1/kubernetes:
    post:
      operationId: kubernetes
      summary: Append Kubernetes audit webhook events
      description: Requires the `writer` role. Unknown parameters are ignored, and the body size is unlimited.
      parameters:
        - $ref: "#/components/parameters/post_stream"
      requestBody:
        required: true
        content:
          application/json:
            schema: {type: object, required: [items], properties: {items: {type: array, items: {}}}}
      responses:
        "200": {$ref: "#/components/responses/Stored"}
        default: {$ref: "#/components/responses/Refused"}

  /v1/logs:
    post:
      operationId: logs
      summary: Append OpenTelemetry log records
      description: The OTLP/HTTP logs endpoint. Requires the `writer` role.
      parameters:
        - $ref: "#/components/parameters/post_stream"
        - $ref: "#/components/parameters/unwrap"
        - $ref: "#/components/parameters/timezone"
        - $ref: "#/components/parameters/year"
        - $ref: "#/components/parameters/program"
      requestBody:
        description: An ExportLogsServiceRequest of at most 16 MiB. It may be compressed with gzip, deflate or zstd.
        content:
          application/json: {schema: {type: object}}
          application/x-protobuf: {schema: {type: string, format: binary}}
      responses:
        "200":
          description: All log records are committed. The body is an ExportLogsServiceResponse, which may carry a warning.
          content:
            application/json: {schema: {type: object}}
            application/x-protobuf: {schema: {type: string, format: binary}}
        default:
          description: >-
            The request failed, but some log records may have been stored. Retry on 429 or 503. The body is a
            google.rpc.Status in the request's encoding, or a Problem if that encoding is not supported.
          content:
            application/json: {schema: {type: object}}
            application/x-protobuf: {schema: {type: string, format: binary}}
            application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}

  /upload:
    post:
      operationId: upload
      summary: Append systemd journal entries
      description: The endpoint for systemd-journal-upload. Requires the `writer` role. The body size is unlimited.
      parameters:
        - $ref: "#/components/parameters/post_stream"
      requestBody:
        description: Entries in the Journal Export Format, with any Content-Type.
        content: {application/octet-stream: {schema: {type: string, format: binary}}}
      responses:
        "200": {$ref: "#/components/responses/Stored"}
        default: {$ref: "#/components/responses/Refused"}

  /services/collector/event:
    post: &hec
      operationId: hecEvent
      summary: Append Splunk HTTP Event Collector (HEC) events
      description: >-
        Requires the `writer` role. The `event` of each JSON object becomes a payload, and its other members become
        headers. Unknown parameters are ignored. Also served at /services/collector, and with the suffix /1.0.
      security: [{splunk: []}, {bearer: []}, {basic: []}]
      parameters:
        - $ref: "#/components/parameters/post_stream"
        - *stream_from
        - *stream_prefix
        - *id_pointers
        - *header_pointers
        - $ref: "#/components/parameters/timezone"
        - $ref: "#/components/parameters/year"
        - $ref: "#/components/parameters/program"
        - {name: time, in: query, description: The default `event_time` header., schema: {type: string}}
        - {name: host, in: query, description: The default `host` header., schema: {type: string}}
        - {name: source, in: query, description: The default `source` header., schema: {type: string}}
        - {name: sourcetype, in: query, description: The default `sourcetype` header., schema: {type: string}}
        - {name: index, in: query, description: The default `index` header., schema: {type: string}}
      requestBody:
        description: Any size and Content-Type is accepted, optionally compressed with gzip, deflate or zstd.
        content: {application/octet-stream: {schema: {type: string, format: binary}}}
      responses: &hec_responses
        "200": {$ref: "#/components/responses/Hec"}
        default: {$ref: "#/components/responses/Hec"}

  /services/collector/raw:
    post:
      <<: *hec
      operationId: hecRaw
      summary: Append lines or JSON objects from an HEC sender
      description: Requires the `writer` role. Each entry is stored verbatim. Unknown parameters are ignored.

  /services/collector/health:
    get:
      operationId: hecHealth
      summary: Check readiness, in HEC's response format
      security: []
      responses: *hec_responses

  /v1/records:
    get:
      operationId: list
      summary: Read one page of records
      description: >-
        Requires the `reader` role. A page may contain fewer than `limit` records, or none, even if more follow.
      parameters:
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/before"
        - name: order
          in: query
          description: >-
            `event` sorts by event time, then by offset. Each page then searches the whole range, with the time limit
            of a count, and is continued with `cursor`. The `local` level is rejected.
          schema: {type: string, enum: [arrival, event], default: arrival}
        - name: cursor
          in: query
          description: >-
            With `order=event`, the previous page's `next_cursor` or Replicad-Next-Cursor header. The filters, `from`,
            `before` and `newest_first` must stay the same.
          schema: {type: string}
        - $ref: "#/components/parameters/progress"
        - name: newest_first
          in: query
          description: >-
            Read backward from the end of the log or from `before`. To fetch the next page, pass `next_offset` as
            `before`.
          schema: {type: boolean, default: false}
        - $ref: "#/components/parameters/scan"
        - name: format
          in: query
          description: >-
            Without `limit` and `cursor`, CSV contains all matches. If the download fails, its last row starts with
            `ERROR:` and the connection is closed without completing the response. A CSV page has the
            Replicad-Next-Offset header if more records may follow. Replicad-Begin is set if retention has deleted
            older records.
          schema: {type: string, enum: [json, csv], default: json}
        - {name: fields, in: query, description: Up to 64 comma-separated fields to use as CSV columns., schema: {type: string, minLength: 1}}
        - name: field
          in: query
          description: An additional CSV column. The name is taken literally and may contain commas.
          schema: {type: array, maxItems: 64, items: {type: string, minLength: 1}}
        - $ref: "#/components/parameters/with_fields"
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 1000}}
        - name: level
          in: query
          description: >-
            confirmed: includes every post that a majority had acknowledged before the read, or fails with 503.
            committed: needs no master, but may lack the newest records. linearizable: also waits for posts with a
            lower write concern. local: also includes records that may still be lost.
          schema: {type: string, enum: [confirmed, committed, linearizable, local], default: confirmed}
        - $ref: "#/components/parameters/min_offset"
        - $ref: "#/components/parameters/q"
        - $ref: "#/components/parameters/streams"
        - $ref: "#/components/parameters/id"
        - $ref: "#/components/parameters/author"
        - $ref: "#/components/parameters/header"
        - $ref: "#/components/parameters/text"
        - $ref: "#/components/parameters/since"
        - $ref: "#/components/parameters/until"
        - $ref: "#/components/parameters/read_timezone"
        - $ref: "#/components/parameters/clock"
        - $ref: "#/components/parameters/extract"
        - $ref: "#/components/parameters/include_system"
        - $ref: "#/components/parameters/include_undecided"
      responses:
        "200":
          description: The records that match all filters, in the requested order.
          headers:
            Replicad-Query: {$ref: "#/components/headers/Query"}
            Replicad-Clock: {$ref: "#/components/headers/Clock"}
            Replicad-Streams: {$ref: "#/components/headers/Streams"}
            Replicad-Notes: {$ref: "#/components/headers/Notes"}
            Replicad-Hints: {$ref: "#/components/headers/Hints"}
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
            application/jsonl: {schema: {type: string}}
            text/csv: {schema: {type: string}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/count:
    get:
      operationId: count
      summary: Count matching records, optionally grouped by field and time
      description: >-
        Requires the `reader` role. Results are exact and complete unless `skip_costly` is set.
        The request fails with 503 if it takes more
        than 30 s, or with 400 if the result exceeds 100,000 rows or 4 million characters of values before `top` is
        applied.
      parameters:
        - name: format
          in: query
          description: >-
            `prometheus` returns gauges, with the values of the `by` fields copied into labels. A stale count then fails
            with 503, and only the total is returned if grouping exceeds the size limits or 10 s. `top` defaults to 100
            and cannot exceed 1000, and `every`, `buckets`, `rarest`, `distinct`, `seen` and `new_since` are rejected.
          schema: {type: string, enum: [json, prometheus], default: json}
        - name: skip_costly
          in: query
          description: >-
            Skip the records of the costliest authors instead of timing out or omitting all groups, and report this in
            `replicad_count_incomplete` and `replicad_count_skipped_author`. Requires `format=prometheus`.
          schema: {type: boolean, default: false}
        - name: by
          in: query
          description: Group by up to three fields, returning one row per combination of values. Prometheus counts allow two.
          schema: {type: array, maxItems: 3, items: {type: string, minLength: 1}}
        - {name: distinct, in: query, description: Count this field's distinct values in each row and rank by that number., schema: {type: string, minLength: 1}}
        - {name: sum, in: query, description: Sum this field in each row and rank by the sum. Cannot be combined with `distinct`., schema: {type: string, minLength: 1}}
        - $ref: "#/components/parameters/progress"
        - {name: top, in: query, description: Return only the N most frequent values. Requires `by`., schema: {type: integer, minimum: 1, maximum: 100000}}
        - name: rarest
          in: query
          description: >-
            Return only the N least frequent values, rarest first. Requires `by` and cannot be combined with `top`.
          schema: {type: integer, minimum: 1, maximum: 100000}
        - {name: seen, in: query, description: Add each row's first and last time on the chosen clock., schema: {type: boolean, default: false}}
        - name: new_since
          in: query
          description: Return only the values of `by` that were first seen since this time, written like `since`. Implies `seen`.
          schema: {type: string}
          example: 7d
        - name: every
          in: query
          description: >-
            The time bucket width. Weeks start on Monday, months (`1mo`) and years follow the calendar, and other
            buckets start at multiples of their width since 1970.
          schema: {type: string}
          example: 1h
        - name: buckets
          in: query
          description: >-
            Choose the bucket width automatically (minimum one second) so that the matches span at most this many
            buckets. Cannot be combined with `every`, `timezone`, `by`, `distinct` or `sum`.
          schema: {type: integer, minimum: 2, maximum: 1000}
        - {name: level, in: query, schema: {type: string, enum: [confirmed, committed, linearizable], default: confirmed}}
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/before"
        - $ref: "#/components/parameters/scan"
        - $ref: "#/components/parameters/min_offset"
        - $ref: "#/components/parameters/q"
        - $ref: "#/components/parameters/streams"
        - $ref: "#/components/parameters/id"
        - $ref: "#/components/parameters/author"
        - $ref: "#/components/parameters/header"
        - $ref: "#/components/parameters/text"
        - $ref: "#/components/parameters/since"
        - $ref: "#/components/parameters/until"
        - $ref: "#/components/parameters/read_timezone"
        - $ref: "#/components/parameters/clock"
        - $ref: "#/components/parameters/extract"
        - $ref: "#/components/parameters/include_system"
        - $ref: "#/components/parameters/include_undecided"
      responses:
        "200":
          description: The counts.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Counts"}}
            application/jsonl: {schema: {type: string}}
            text/plain: {schema: {type: string}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/fields:
    get:
      operationId: fields
      summary: List the fields in the most recent matching records
      description: Requires the `reader` role. Fails with 503 if the query takes more than 30 s.
      parameters:
        - {name: limit, in: query, description: The maximum number of records to examine., schema: {type: integer, minimum: 1, maximum: 1000, default: 1000}}
        - {name: level, in: query, schema: {type: string, enum: [confirmed, committed, linearizable], default: confirmed}}
        - $ref: "#/components/parameters/min_offset"
        - $ref: "#/components/parameters/q"
        - $ref: "#/components/parameters/streams"
        - $ref: "#/components/parameters/id"
        - $ref: "#/components/parameters/author"
        - $ref: "#/components/parameters/header"
        - $ref: "#/components/parameters/text"
        - $ref: "#/components/parameters/since"
        - $ref: "#/components/parameters/until"
        - $ref: "#/components/parameters/read_timezone"
        - $ref: "#/components/parameters/clock"
        - $ref: "#/components/parameters/extract"
        - $ref: "#/components/parameters/include_system"
        - $ref: "#/components/parameters/include_undecided"
      responses:
        "200":
          description: The payload and header fields.
          content: {application/json: {schema: {$ref: "#/components/schemas/Fields"}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/records/{id}:
    get:
      operationId: get
      summary: Get a committed record by ID
      description: >-
        Requires the `reader` role. Any message acknowledged by a majority is guaranteed to be found. If the ID does not
        exist, the 404 response mentions records ingested under derived IDs of the form ID~HASH.
      parameters:
        - {name: id, in: path, required: true, schema: {type: string, minLength: 1}, example: order-17}
        - $ref: "#/components/parameters/id_stream"
      responses:
        "200":
          description: The record.
          content: {application/json: {schema: {$ref: "#/components/schemas/Record"}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/receipts/{id}:
    get:
      operationId: receipt
      summary: Get a receipt by record ID
      description: >-
        Requires the `reader` role, or the `writer` role for the caller's own records. Waits until the record is
        committed.
      parameters:
        - {name: id, in: path, required: true, schema: {type: string, minLength: 1}, example: order-17}
        - $ref: "#/components/parameters/id_stream"
        - {$ref: "#/components/parameters/cosigners"}
        - {$ref: "#/components/parameters/all_voters"}
        - {$ref: "#/components/parameters/timeout_ms"}
        - {$ref: "#/components/parameters/bare"}
      responses:
        "200":
          description: The receipt, in C2SP tlog-proof format.
          content: {text/plain: {schema: {type: string}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/receipts:
    get:
      operationId: receiptAtOffset
      summary: Get a receipt by record ID or offset
      description: >-
        Equivalent to /v1/receipts/{id}, but unaffected by proxies that rewrite paths. Specify either `id` or `offset`.
      parameters:
        - {name: id, in: query, schema: {type: string, minLength: 1}}
        - $ref: "#/components/parameters/id_stream"
        - {name: offset, in: query, schema: {$ref: "#/components/schemas/Offset"}, example: 0}
        - {$ref: "#/components/parameters/cosigners"}
        - {$ref: "#/components/parameters/all_voters"}
        - {$ref: "#/components/parameters/timeout_ms"}
        - {$ref: "#/components/parameters/bare"}
      responses:
        "200":
          description: The receipt, in C2SP tlog-proof format.
          content: {text/plain: {schema: {type: string}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/evidence:
    get:
      operationId: evidence
      summary: Export all matching records with their receipts
      description: >-
        Requires the `reader` role. The file includes the codes of the search's hints, such as `erased`, which
        verifiers show as unverified claims. If the export fails after the response has started, the last line is
        `{"error":"..."}` and the connection is closed without completing the response.
      parameters:
        - {name: limit, in: query, schema: {type: integer, minimum: 1}}
        - {name: level, in: query, schema: {type: string, enum: [confirmed, committed, linearizable], default: confirmed}}
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/before"
        - $ref: "#/components/parameters/scan"
        - $ref: "#/components/parameters/min_offset"
        - $ref: "#/components/parameters/q"
        - $ref: "#/components/parameters/streams"
        - $ref: "#/components/parameters/id"
        - $ref: "#/components/parameters/author"
        - $ref: "#/components/parameters/header"
        - $ref: "#/components/parameters/text"
        - $ref: "#/components/parameters/since"
        - $ref: "#/components/parameters/until"
        - $ref: "#/components/parameters/read_timezone"
        - $ref: "#/components/parameters/clock"
        - $ref: "#/components/parameters/include_system"
        - $ref: "#/components/parameters/include_undecided"
      responses:
        "200":
          description: An evidence file for `replicad-cli verify-receipt` or verify.html.
          content:
            application/jsonl: {schema: {type: string}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/checkpoint:
    get:
      operationId: checkpoint
      summary: Get a signed statement of the log's size and root
      description: >-
        Requires the `reader`, `admin` or `monitor` role. With `old_size`, the checkpoint is preceded by an `old N`
        line, the base64-encoded consistency proof hashes and an empty line.
      parameters:
        - {name: old_size, in: query, description: The size of an earlier checkpoint., schema: {$ref: "#/components/schemas/Offset"}}
        - {$ref: "#/components/parameters/cosigners"}
        - {$ref: "#/components/parameters/all_voters"}
        - {$ref: "#/components/parameters/timeout_ms"}
      responses:
        "200":
          description: The checkpoint, in C2SP tlog-checkpoint format.
          content: {text/plain: {schema: {type: string}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/policy:
    get:
      operationId: policy
      summary: Get the public keys that verify receipts and checkpoints
      description: Requires any client role.
      parameters:
        - {$ref: "#/components/parameters/cosigners"}
      responses:
        "200":
          description: The policy, in C2SP tlog-policy format.
          content: {text/plain: {schema: {type: string}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/consumers:
    get:
      operationId: listConsumers
      summary: List the named consumers
      description: Requires the `reader`, `admin` or `monitor` role.
      responses:
        "200":
          description: All consumers, sorted by name.
          content:
            application/json:
              schema:
                type: object
                required: [consumers]
                properties:
                  consumers: {type: array, items: {$ref: "#/components/schemas/Consumer"}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/consumers/{name}:
    get:
      operationId: consumer
      summary: Get a consumer's position and lag
      description: Requires the `reader`, `admin` or `monitor` role.
      parameters:
        - $ref: "#/components/parameters/consumer"
      responses:
        "200": {$ref: "#/components/responses/Consumer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/consumers/{name}/add:
    post:
      operationId: addConsumer
      summary: Create a consumer
      description: Requires the `admin` role.
      parameters:
        - $ref: "#/components/parameters/consumer"
        - {name: from, in: query, required: true, schema: {$ref: "#/components/schemas/Place"}}
        - $ref: "#/components/parameters/owner"
        - $ref: "#/components/parameters/warn_after_ms"
        - {name: plain, in: query, description: See the Consumer schema., schema: {type: boolean}}
        - {name: archiver, in: query, description: Declare that an archiver will use the consumer., schema: {type: boolean}}
      responses:
        "200": {$ref: "#/components/responses/Consumer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/consumers/{name}/reset:
    post:
      operationId: resetConsumer
      summary: Change a consumer's position or settings
      description: Requires the `admin` role.
      parameters:
        - $ref: "#/components/parameters/consumer"
        - {name: to, in: query, schema: {$ref: "#/components/schemas/Place"}}
        - $ref: "#/components/parameters/owner"
        - $ref: "#/components/parameters/warn_after_ms"
        - {name: plain, in: query, description: See the Consumer schema., schema: {type: boolean}}
        - {name: archiver, in: query, description: Declare that an archiver will use the consumer., schema: {type: boolean}}
        - {name: give_up_below, in: query, description: Sets `given_up`. Records below this offset may be lost permanently., schema: {$ref: "#/components/schemas/Offset"}}
      responses:
        "200": {$ref: "#/components/responses/Consumer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/consumers/{name}/remove:
    post:
      operationId: removeConsumer
      summary: Remove a consumer
      description: Requires the `admin` role.
      parameters:
        - $ref: "#/components/parameters/consumer"
      responses:
        "200": {$ref: "#/components/responses/Consumer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/consumers/{name}/commit:
    post:
      operationId: commitConsumer
      summary: Advance a consumer's position
      description: >-
        Requires the `admin` role, or the `reader` role for the consumer's owner. Fails with 409 if `version` does not
        match.
      parameters:
        - $ref: "#/components/parameters/consumer"
        - {name: position, in: query, required: true, schema: {$ref: "#/components/schemas/Offset"}}
        - {name: version, in: query, required: true, description: The version returned when you read the position., schema: {type: string}}
        - {name: note, in: query, description: At most 512 characters of printable ASCII., schema: {type: string}}
      responses:
        "200": {$ref: "#/components/responses/Consumer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/alerts:
    get:
      operationId: listAlerts
      summary: List the open alerts, newest first
      description: Requires the `reader` role, and access to the stream `replicad-alerts`.
      parameters:
        - {name: include_acknowledged, in: query, schema: {type: boolean}}
        - {name: rule, in: query, description: Only the alerts of this rule., schema: {type: string}}
        - $ref: "#/components/parameters/since"
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 100}}
      responses:
        "200":
          description: The newest alerts.
          content:
            application/json:
              schema:
                type: object
                required: [alerts, has_more]
                properties:
                  alerts: {type: array, items: {$ref: "#/components/schemas/Alert"}}
                  has_more: {type: boolean, description: True if older ones exceed the limit.}
        default: {$ref: "#/components/responses/Problem"}

  /v1/alerts/acknowledge:
    post:
      operationId: acknowledgeAlerts
      summary: Record that alerts have been dealt with
      description: Requires the `reader` and `writer` roles. If one of the alerts does not exist, none is acknowledged.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [alerts, note]
              additionalProperties: false
              properties:
                alerts: {type: array, minItems: 1, maxItems: 1000, items: {$ref: "#/components/schemas/Offset"}}
                note: {type: string, minLength: 1, maxLength: 2000}
      responses:
        "200":
          description: A majority of nodes has stored the acknowledgments.
          content:
            application/json:
              schema:
                type: object
                required: [acknowledged]
                properties:
                  acknowledged: {type: array, items: {type: integer}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/rules:
    get:
      operationId: listRules
      summary: List the rules that are in force
      description: Requires the `reader` role, and access to the stream `replicad-alerts`.
      responses:
        "200":
          description: Each rule has its name, and the keys that it has in the rules file.
          content:
            application/json:
              schema:
                type: object
                required: [rules]
                properties:
                  rules: {type: array, items: {type: object, required: [name], properties: {name: {type: string}}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/stream:
    get:
      operationId: stream
      summary: Stream committed records and wait for new ones
      description: Requires the `reader` role. The stream survives node failures.
      parameters:
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/with_fields"
        - name: Replicad-Max-Seconds
          in: header
          description: End the response after about this many seconds, so that a proxy can reauthenticate the client.
          schema: {type: integer, minimum: 1, maximum: 86400}
        - name: Last-Event-ID
          in: header
          description: Continue after this offset. Takes precedence over `from`.
          schema: {$ref: "#/components/schemas/Offset"}
        - $ref: "#/components/parameters/q"
        - $ref: "#/components/parameters/streams"
        - $ref: "#/components/parameters/id"
        - $ref: "#/components/parameters/author"
        - $ref: "#/components/parameters/header"
        - $ref: "#/components/parameters/text"
        - $ref: "#/components/parameters/since"
        - $ref: "#/components/parameters/until"
        - $ref: "#/components/parameters/read_timezone"
        - $ref: "#/components/parameters/clock"
        - $ref: "#/components/parameters/extract"
        - $ref: "#/components/parameters/include_system"
        - $ref: "#/components/parameters/include_undecided"
      responses:
        "200":
          description: >-
            Server-sent events in which `id` is the offset and `data` is a Record. An idle stream sends a comment about
            once per second, which is `:no-posts` while the cluster does not accept posts.
            On error, the stream ends with a `problem` event whose `data` is a Problem. If the stream
            skips records that retention has deleted, the Replicad-Begin header contains the start offset. With `q`,
            `clock` or `stream`, an `explanation` event containing an Explanation is sent first and whenever the
            explanation changes.
          headers:
            Replicad-Query: {$ref: "#/components/headers/Query"}
            Replicad-Clock: {$ref: "#/components/headers/Clock"}
            Replicad-Streams: {$ref: "#/components/headers/Streams"}
            Replicad-Notes: {$ref: "#/components/headers/Notes"}
            Replicad-Hints: {$ref: "#/components/headers/Hints"}
          content: {text/event-stream: {schema: {type: string}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/status:
    get:
      operationId: status
      summary: Get the status of the cluster and its nodes
      description: >-
        Requires the `monitor`, `reader` or `admin` role. The gateway queries all nodes and evaluates their responses in
        the same way as `replicad-cli status`. Returns 200 regardless of `condition`, or 503 if no node responds.
      responses:
        "200":
          description: The cluster status.
          content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/principal:
    get:
      operationId: principal
      summary: Get the caller's name, roles and streams
      description: Available to every client role.
      responses:
        "200":
          description: The principal that the token belongs to.
          content:
            application/json:
              schema:
                type: object
                required: [name, roles]
                properties:
                  name: {type: string}
                  roles: {type: array, items: {type: string}}
                  streams: {type: array, items: {type: string}, description: Empty unless the token is limited to these streams.}
                  signed: {type: boolean, description: True for a signed token.}
                  display: {type: string, description: "A signed token's display claim, such as an email address, or empty."}
        default: {$ref: "#/components/responses/Problem"}

  /metrics:
    get:
      operationId: metrics
      summary: Read the gateway's metrics
      description: Requires the `monitor` role.
      responses:
        "200":
          description: The metrics, in Prometheus text format.
          content: {text/plain: {schema: {type: string}}}
        default: {$ref: "#/components/responses/Problem"}

  /livez:
    get:
      operationId: live
      summary: Check that the gateway is running
      security: []
      responses:
        "200": {$ref: "#/components/responses/Healthy"}

  /readyz:
    get:
      operationId: ready
      summary: Check that a post with the default write concern can commit
      security: []
      responses:
        "200": {$ref: "#/components/responses/Healthy"}
        "503": {$ref: "#/components/responses/Problem"}

components:
  securitySchemes:
    bearer: {type: http, scheme: bearer}
    splunk: {type: http, scheme: splunk}
    basic:
      type: http
      scheme: basic
      description: >-
        Use the token as the password; the user name is ignored. POST requests with an Origin header are rejected with
        403.

  parameters:
    progress:
      name: progress
      in: query
      description: >-
        For JSON counts and `order=event`. Respond with JSON lines: any number of `{"progress":0.25}`, each of which
        restarts the 30 s timeout, followed by either the result or `{"problem":{...}}`.
      schema: {type: boolean, default: false}
    from:
      name: from
      in: query
      description: >-
        The first offset to read. Defaults to the oldest retained record. If retention has deleted this offset, the
        request fails with 410 and `offset` contains the start offset.
      schema: {$ref: "#/components/schemas/Offset"}
    before: {name: before, in: query, description: Only records below this offset., schema: {$ref: "#/components/schemas/Offset"}}
    scan:
      name: scan
      in: query
      description: Read all records instead of using the search index. Much slower.
      schema: {type: boolean, default: false}
    with_fields:
      name: with_fields
      in: query
      description: Include `fields` and `extracted_names` in each record. Not supported with CSV.
      schema: {type: boolean, default: false}
    min_offset:
      name: min_offset
      in: query
      description: Wait until the node has reached this offset before reading. Fails with 503 after 20 s.
      schema: {$ref: "#/components/schemas/Offset"}
    q:
      name: q
      in: query
      description: >-
        Only records that match this query (docs/use/search.md). An invalid query returns 400 with the `position` of the
        error. Pass untrusted values in `text`, `header`, `author` or `id` instead.
      schema: {type: string, minLength: 1, maxLength: 4096}
      example: "verb:(delete OR patch) NOT user.name:system:*"
    streams:
      name: stream
      in: query
      description: >-
        Only records in these streams (docs/operate/streams.md). NAME.* selects all streams under NAME. Defaults to all
        streams that the token can access; requesting any other returns 403. A single stream name is also prepended to
        `id`.
      schema: {type: array, maxItems: 32, items: {type: string, pattern: "^[a-z0-9._-]{1,64}([.][*])?$"}}
    unwrap:
      name: unwrap
      in: query
      description: A pointer to a string in each entry, such as /message, to store instead of the entire entry.
      schema: {type: string, pattern: "^/"}
    timezone:
      name: timezone
      in: query
      description: The time zone of timestamps that have none, as an IANA name or an offset such as -05:00.
      schema: {type: string, example: America/New_York}
    year:
      name: year
      in: query
      description: The year of the first timestamp, if timestamps have none. It advances when the entries cross New Year.
      schema: {type: integer, minimum: 1970, maximum: 2999}
    program:
      name: program
      in: query
      description: The program that wrote lines without a syslog tag, such as sshd.
      schema: {type: string, pattern: "^[A-Za-z0-9_./@+-]{1,128}$"}
    post_stream:
      name: stream
      in: query
      description: >-
        The stream to post to. Each ID is prefixed with the stream name and a colon unless it already has that prefix.
        If the token has exactly one stream, that stream is the default, except for posts with an Idempotency-Key and no
        query parameters.
      schema: {$ref: "#/components/schemas/Stream"}
    id_stream:
      name: stream
      in: query
      description: >-
        Prefix the ID with this stream name and a colon, unless it already has that prefix. Cannot be combined with
        `offset`.
      schema: {$ref: "#/components/schemas/Stream"}
    extract:
      name: extract
      in: query
      description: >-
        An RE2 regular expression to apply to the text of each matching record. Its named groups are returned in
        `extracted`, and can be used in `by` and `fields`.
      schema: {type: string, minLength: 1, maxLength: 1024}
      example: "rip=(?P<client>[0-9.]+)"
    clock:
      name: clock
      in: query
      description: The timestamp to use for `since`, `until` and buckets. Senders cannot forge the arrival time.
      schema: {type: string, enum: [arrival, event], default: arrival}
    id: {name: id, in: query, description: "The record with this ID or, if there is none, records ingested as ID~HASH.", schema: {type: string, minLength: 1}}
    author: {name: author, in: query, description: Only records by this author., schema: {type: string, minLength: 1}}
    header:
      name: header
      in: query
      description: Only records with all these headers, each as KEY=VALUE.
      schema: {type: array, maxItems: 64, items: {type: string, pattern: "^[^=]+="}}
    text:
      name: text
      in: query
      description: Only records whose payload contains all of these strings as whole words, ignoring case.
      schema: {type: array, maxItems: 16, items: {type: string, minLength: 1, maxLength: 1024}}
    since:
      name: since
      in: query
      description: >-
        Only records at or after this time. Accepts ISO 8601 (in `timezone` unless it has an offset), an age such as 2h
        or 1mo, `today`, `yesterday`, or a Unix timestamp in seconds (10 digits) or milliseconds (13 digits).
      schema: {type: string}
      example: "2026-01-31T12:00:00Z"
    until:
      name: until
      in: query
      description: Only records before this time, in the same formats as `since`.
      schema: {type: string}
      example: "2126-01-31"
    read_timezone:
      name: timezone
      in: query
      description: >-
        The zone for `q`, `since`, `until`, buckets and CSV. Without `fields`, CSV gains an `event_time` column
        if `clock` or `order` is `event`, or else a `local_time` column if this is set.
      schema: {type: string, default: UTC}
    include_undecided:
      name: include_undecided
      in: query
      description: >-
        Include the records that may match, but whose event is too large to evaluate, and mark them as `undecided`.
        Otherwise, they are only counted. Set this if you raise alerts.
      schema: {type: boolean, default: false}
    include_system:
      name: include_system
      in: query
      description: >-
        Include audit records and each new master's first record. Omitting them leaves gaps in the returned offsets.
        They are always included when you filter on a `replicad:` ID or header, or on a `node:` author.
      schema: {type: boolean, default: false}
    consumer: {name: name, in: path, required: true, schema: {type: string, pattern: "^[a-z0-9][a-z0-9._-]{0,63}$"}}
    owner: {name: owner, in: query, description: A principal with the `reader` role that may commit the position., schema: {type: string}}
    warn_after_ms:
      name: warn_after_ms
      in: query
      description: >-
        The cluster status reports a warning while a record has been unprocessed for longer than this. Defaults to three
        hours for a new consumer.
      schema: {type: integer, minimum: 1, maximum: 1000000000000}
    cosigners:
      name: cosigners
      in: query
      description: How many voting nodes must cosign. The default is a majority.
      schema: {type: integer, minimum: 1, maximum: 31}
    timeout_ms:
      name: timeout_ms
      in: query
      description: How long to wait for the cosignatures. The default is 20 seconds.
      schema: {type: integer, minimum: 1, maximum: 60000}
    all_voters:
      name: all_voters
      in: query
      description: >-
        Wait up to two seconds for the remaining voters to cosign. Use this for proofs that you intend to keep.
      schema: {type: boolean, default: false}
    bare:
      name: bare
      in: query
      description: Omit the salt, so that the receipt proves neither the payload nor the headers.
      schema: {type: boolean, default: false}

  headers:
    Query:
      description: >-
        For CSV and /v1/stream, the Explanation's `query`, percent-encoded. Long values are truncated after at most
        1,400 bytes and end with " (cut)".
      schema: {type: string}
    Clock: {description: "For CSV and /v1/stream, the Explanation's `clock`.", schema: {type: string}}
    Streams: {description: "For CSV and /v1/stream, the Explanation's comma-separated `streams`, if any.", schema: {type: string}}
    Hints:
      description: For CSV and /v1/stream, the distinct codes of the Explanation's `hints`, separated by commas. Omitted if there are none.
      schema: {type: string}
    Notes:
      description: >-
        For CSV and /v1/stream, the Explanation's `notes`, if any, one per line. Encoded and truncated like
        Replicad-Query.
      schema: {type: string}

  responses:
    Problem:
      description: An error. Retry if the status is 429 or 5xx.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    Stored:
      description: All entries are committed.
      content:
        application/json:
          schema:
            type: object
            required: [records, duplicates]
            properties:
              records: {type: integer, description: The number of records. Large entries are split into several.}
              duplicates: {type: integer, description: How many of these records were already in the log.}
              identity: {type: string, enum: [content, position], description: "Only with `log`: how the entries are identified."}
              keep_s: {type: number, description: "Only with `log`: the retention period, once records have been deleted."}
              has_erasures: {type: boolean, description: "Only with `log`: true if any record has been erased."}
              other_settings: {type: integer, description: "How many duplicates keep an earlier timezone, year or program. Omitted if 0."}
              unrecognized: {type: integer, description: The number of entries stored but not recognized as events. Omitted if 0.}
              first_unrecognized:
                type: object
                required: [entry, id, reason, detail]
                properties:
                  entry: {type: integer, description: The entry's 1-based position in the body.}
                  id: {type: string, description: The ID of the entry's first record.}
                  reason: {type: string, enum: [binary, not_json, no_array, no_id, no_stream, no_string, too_large]}
                  detail: {type: string, description: The cause and the remedy.}
    Hec:
      description: >-
        After a post, status 200 means that all events are committed. Retry on 503. If some entries were not recognized,
        the body also contains the fields of a /v1/batch response.
      content:
        application/json:
          schema:
            type: object
            required: [text, code]
            properties:
              text: {type: string}
              code: {type: integer, description: "HEC's status code, such as 0 for success or 17 for healthy."}
              detail: {type: string, description: The cause of an error and the remedy.}
    Refused:
      description: >-
        The request failed, but some entries may have been stored. Retry on 429 or 503. The status is also 503 if the
        nodes reject the token or it cannot access the stream, so that the sender does not discard its data.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    Consumer:
      description: The consumer.
      content: {application/json: {schema: {$ref: "#/components/schemas/Consumer"}}}
    Healthy:
      description: The check passed.
      content:
        application/json:
          schema: {type: object, required: [status], properties: {status: {type: string, enum: [ok]}}}

  schemas:
    Offset: {type: integer, format: int64, minimum: 0, maximum: 9223372036854775807}
    Stream: {type: string, pattern: "^[a-z0-9._-]{1,64}$"}
    Role: {type: string, enum: [master, worker]}
    Place: {type: string, description: "`start`, `end`, an offset, or a time in any `since` format.", example: start}
    Alert:
      type: object
      description: It also has the other members of its record; see the rules reference.
      required: [offset, time_ms, rule, kind, severity, record, values, text, search, acknowledged_by, acknowledged_ms, note]
      properties:
        offset: {type: integer, description: The alert's number.}
        time_ms: {type: integer, description: When it was recorded.}
        rule: {type: string}
        kind: {type: string}
        severity: {type: string, enum: [critical, warning, info]}
        record: {type: integer, nullable: true, description: The offset of the record that has raised it.}
        values: {type: object, additionalProperties: {type: string}, description: "That record's `by` and `show` fields, if the token can read it."}
        text: {type: string, description: "A description in one line, which includes the values."}
        search: {type: array, items: {type: array, items: {type: string}}, description: The web UI's parameters for its records.}
        acknowledged_by: {type: string, nullable: true}
        acknowledged_ms: {type: integer, nullable: true}
        note: {type: string, nullable: true}
    Consumer:
      type: object
      required: [name, position, lag, lag_ms, warn_after_ms, owner, note, version, action, origin, commit_size]
      properties:
        name: {type: string}
        position: {type: integer, description: The offset of the next record to process.}
        lag: {type: integer, description: The number of committed records from the oldest unprocessed record onward.}
        lag_ms: {type: integer, description: The age of the oldest unprocessed record.}
        warn_after_ms: {type: integer}
        owner: {type: string}
        note: {type: string, description: The note stored with the last commit.}
        version: {type: string, description: The value to pass with the next commit.}
        action: {type: string, enum: [add, commit, reset, change, remove], description: The last change.}
        origin: {type: string, description: The log's origin when the position was set.}
        commit_size: {type: integer, description: The number of committed records.}
        released: {type: integer, nullable: true, description: The deletion approval. The archiver found the retained records below this offset intact. Null without an archiver.}
        release_age_ms: {type: integer, description: The age of the deletion approval.}
        fault: {type: string, description: An archive fault that the archiver cannot repair.}
        plain: {type: boolean, description: "True if the consumer is not an archiver, so retention follows its position without deletion approval."}
        erasures_finished: {type: integer, description: The number of erasure orders that the archiver has applied.}
        archiver: {type: boolean, description: "True if an archiver has used the consumer, or an admin has added it for one. By default, retention waits for these consumers."}
        given_up: {type: integer, description: Retention may delete records below this offset without waiting for this consumer.}
        limited: {type: boolean, description: True if a stream-limited token has committed. Retention does not follow the position until an admin resets it.}
        begin: {type: integer, description: The oldest offset that all nodes retain.}
        expired: {type: integer, description: Records below this offset have expired and are not held back by any other consumer's position.}
    Posted:
      type: object
      required: [id, offset, duplicate, nodes]
      properties:
        id: {type: string}
        offset: {$ref: "#/components/schemas/Offset"}
        duplicate: {type: boolean}
        nodes: {type: integer, description: The number of voting nodes that had the record on disk. 0 if a webhook repeats an erased event.}
    Record:
      type: object
      required: [offset, epoch, time, id, stream, author, headers, committed, encrypted, decrypted, erased, payload]
      properties:
        offset: {$ref: "#/components/schemas/Offset"}
        epoch: {type: integer, format: int64, description: Each new master has a higher epoch.}
        time: {type: string, format: date-time, description: When the master appended the record.}
        id: {type: string}
        stream: {type: string, description: The part of the ID before the first colon. Empty if that is not a valid stream name.}
        author: {type: string, description: The name of the token or certificate that posted it.}
        headers: {type: object, additionalProperties: {type: string}}
        extracted: {type: object, additionalProperties: {type: string}, description: "The groups that `extract` matched, if any."}
        committed: {type: boolean, description: Can be false only with level=local.}
        encrypted: {type: boolean, description: True if the writer encrypted the payload.}
        decrypted: {type: boolean, description: "Always false, because the gateway holds no decryption keys."}
        erased: {type: boolean, description: "True if the content was erased, leaving an empty payload and the header `replicad:erased`."}
        payload: {type: string, format: byte}
        text: {type: string, description: The payload as text. Omitted if it is encrypted or not UTF-8.}
        fields:
          type: array
          description: The record's searchable fields, as [name, values] pairs. Present only if `with_fields` is set.
          items:
            type: array
            minItems: 2
            maxItems: 2
            items: {oneOf: [{type: string}, {type: array, items: {type: string}}]}
        has_more_fields: {type: boolean, description: "Present if `fields` omits some, because the record has too many or too long names."}
        undecided: {type: boolean, description: Present if the record only may match; see `include_undecided`.}
        extracted_names:
          type: array
          description: >-
            The names in `fields` that were extracted from text, as opposed to built-in fields, headers and the
            payload's own JSON keys. Present only if `with_fields` is set.
          items: {type: string}
    Page:
      type: object
      required: [records, next_offset, has_more, stale, size, begin, explanation]
      properties:
        records: {type: array, items: {$ref: "#/components/schemas/Record"}}
        next_offset: {type: integer, format: int64, description: "Pass as `from` to fetch the next page, or as `before` with `newest_first`. Always -1 with `order=event`."}
        next_cursor: {type: string, description: "With `order=event`, pass as `cursor` to fetch the next page. Absent on the last page."}
        has_more: {type: boolean, description: False if this is the last page.}
        stale:
          type: boolean
          description: >-
            True if the gateway cannot reach a node that is in sync with a master, in which case the log may contain
            more records.
        size: {type: integer, format: int64, description: The log size that the node observed at this read level.}
        begin: {type: integer, format: int64, description: The node's start offset.}
        explanation: {$ref: "#/components/schemas/Explanation"}
    Explanation:
      type: object
      description: How the node interpreted the filters.
      required: [query, clock, notes, hints, unknown_fields, has_undated, undecided, streams]
      properties:
        query: {type: string, description: All filters combined into one fully parenthesized query.}
        clock: {type: string, enum: [arrival, event]}
        notes: {type: array, items: {type: string}, description: Human-readable hints about what the result may be missing.}
        hints:
          type: array
          description: The entries of `notes` in the same order, with machine-readable codes and values.
          items:
            type: object
            required: [code, text, values]
            properties:
              code: {type: string, description: "A stable name, listed in docs/reference/search.md."}
              text: {type: string, description: A human-readable message. Its wording may change.}
              values: {type: object, additionalProperties: {type: string}, description: Details that depend on the code.}
        unknown_fields: {type: array, items: {type: string}, description: Requested fields that do not occur in any recent record.}
        has_undated: {type: boolean, description: True if the arrival time was used for records that have no event time.}
        undecided: {type: integer, format: int64, description: The number of records left out that may match; see `include_undecided`.}
        streams:
          type: array
          items: {type: string}
          description: >-
            The streams that the result covers, or empty for all records. Do not combine results that cover different
            streams.
    Counts:
      type: object
      required: [total, undecided, by, every_ms, rows, groups, distinct, missing, from_offset, before_offset, since, until, stale, explanation]
      properties:
        total: {type: integer, format: int64, description: The number of matching records. A record with several values is counted in several rows.}
        undecided: {type: integer, format: int64, description: The number of other records that may match; see `include_undecided`.}
        by: {type: array, items: {type: string}}
        every_ms: {type: integer, format: int64, description: "The bucket width, or 0 without buckets. A month is reported as 31 days, and a year as 366."}
        every_months: {type: integer, description: "The bucket width, if it is in months."}
        timezone: {type: string, description: "The zone of the buckets, if one was requested."}
        rows:
          type: array
          description: >-
            Sorted by bucket (oldest first), then by descending count, distinct count or sum. Rows with a count of 0 are omitted,
            unless `every` is used without `by`.
          items:
            type: object
            required: [time, values, count]
            properties:
              time: {type: string, nullable: true, description: "The start of the bucket, in RFC 3339 format."}
              values:
                type: array
                description: One value per `by` field, or null for records without that field.
                items: {type: string, nullable: true}
              count: {type: integer, format: int64}
              distinct: {type: integer, description: The number of distinct values of `distinct_field`.}
              sum: {type: string, description: "The exact decimal sum of `sum_field`, as a string to prevent rounding."}
              first_seen: {type: string, nullable: true, description: "With `seen`, the earliest time of the row's records."}
              last_seen: {type: string, nullable: true, description: "With `seen`, the latest."}
        earliest: {type: string, nullable: true, description: "With `seen`, the time of the earliest match, even if its row was excluded."}
        new_since: {type: string, nullable: true, description: "With `seen`, the request's `new_since` as a time."}
        distinct_field: {type: string, description: The request's `distinct`.}
        total_distinct: {type: integer, description: "The number of distinct values of `distinct_field` across all rows, including excluded ones."}
        sum_field: {type: string, description: The request's `sum`.}
        not_numbers: {type: integer, format: int64, description: How many values the sums omit because they are not numbers.}
        groups: {type: integer, description: "The number of different `values`, including those excluded by `top` or `rarest`."}
        distinct: {type: integer, description: "The same as `groups`, despite its name. See `total_distinct`."}
        missing:
          type: integer
          format: int64
          description: The number of matches whose `values` are all null, even if their rows were excluded.
        from_offset: {$ref: "#/components/schemas/Offset"}
        before_offset: {type: integer, format: int64, description: Pass as `from` to count only later records.}
        since: {type: string, nullable: true, description: "The request's `since`, in RFC 3339 format."}
        until: {type: string, nullable: true, description: "The request's `until`, in RFC 3339 format."}
        stale: {type: boolean, description: See the Page schema.}
        explanation: {$ref: "#/components/schemas/Explanation"}
    Fields:
      type: object
      required: [total, fields, explanation]
      properties:
        total: {type: integer, description: The number of records examined.}
        fields:
          type: array
          description: Sorted by name.
          items:
            type: object
            required: [name, count, example]
            properties:
              name: {type: string}
              count: {type: integer, description: The number of examined records that contain the field.}
              example: {type: string, description: The first 64 characters of the field's most recent value.}
        explanation: {$ref: "#/components/schemas/Explanation"}
    Status:
      type: object
      description: >-
        The fields from `cluster` through `master` describe a single node: the one that the gateway is using, provided
        that it responds.
      required:
        [condition, reason, summary, remedy, accepts_posts, failover, spare, cluster, log_id, node, version, role, detail,
         size, commit_size, master, nodes]
      properties:
        condition:
          type: string
          enum: [ok, warning, critical, unknown]
          description: >-
            critical: a post with the default write concern cannot commit, or the log has forked.
            warning: something needs attention.
            unknown: the token is signed and stream-limited, so the response describes only the log and lists no nodes.
        reason:
          type: string
          description: >-
            A stable problem code such as no_majority, or empty if the condition is ok. New codes may be added.
        summary: {type: string, description: "A one-sentence, human-readable summary."}
        remedy: {type: string, description: What to do; empty if the condition is ok.}
        accepts_posts: {type: boolean, description: True if a post with the default write concern can commit.}
        failover: {type: string, description: A human-readable statement of whether another node can take over.}
        retention: {type: string, description: A human-readable summary of the start offset and what retention is waiting for.}
        timestamp: {type: string, description: A human-readable description of the newest outside timestamp.}
        erasures: {type: integer, description: The highest number of committed erasure orders that any node reports.}
        begin: {type: integer, format: int64, description: The node's start offset.}
        spare:
          type: integer
          nullable: true
          description: >-
            Fault tolerance: how many more voters can fail. Negative if too many have already failed, and null if no
            master reports it.
        cluster: {type: string}
        log_id: {type: string, description: Changes when the log is restored from a backup.}
        origin: {type: string, description: The name of the log in checkpoints. Empty until a master has initialized the log.}
        node: {type: string}
        version: {type: string}
        role: {$ref: "#/components/schemas/Role"}
        detail: {type: string, description: What the node is doing.}
        size: {type: integer, format: int64, description: The log size on the node's disk.}
        commit_size: {type: integer, format: int64, description: The number of records that the node knows to be committed.}
        master: {type: string, description: Empty if the node has no contact with a master.}
        nodes: {type: array, items: {$ref: "#/components/schemas/Node"}}
    Node:
      type: object
      description: A field is null if its value is unknown.
      required:
        [name, address, role, voter, condition, state, health, lag, epoch, size, commit_size, version, uptime_ms, note]
      properties:
        name: {type: string, description: "The node name, or '?' if a configured address is unresponsive and unknown to the other nodes."}
        address: {type: string}
        role: {type: string, nullable: true, enum: [master, worker, null]}
        voter: {type: boolean}
        problems:
          type: array
          nullable: true
          items: {type: string}
          description: Codes for the problems that the node has detected, such as disk_slow. New codes may be added.
        condition:
          type: string
          enum: [ok, warning, critical]
          description: "critical: unreachable or UNHEALTHY. warning: not HEALTHY, or `note` reports a problem."
        state:
          type: string
          description: >-
            open: an active master that accepts posts. following: a worker connected to the master. unreachable: the
            node is not responding to the gateway. For other states, see `note`.
        health: {type: string, enum: [HEALTHY, DEGRADED, SUSPECTED, UNHEALTHY, unknown], description: As reported by the master.}
        lag: {type: integer, format: int64, nullable: true, description: How many records the node is behind the master.}
        epoch: {type: integer, format: int64, nullable: true}
        size: {type: integer, format: int64, nullable: true}
        commit_size: {type: integer, format: int64, nullable: true}
        version: {type: string, nullable: true}
        uptime_ms: {type: integer, format: int64, nullable: true}
        progress:
          type: array
          nullable: true
          description: The node's running long operations. Empty for a principal that is limited to streams.
          items:
            type: object
            required: [work, done, total, unit, remaining_ms]
            properties:
              work: {type: string, description: "catch_up, search_index, id_filters, scrub, erasure or erasure_cleanup. New values may be added."}
              done: {type: integer, format: int64}
              total: {type: integer, format: int64, description: 0 if unknown.}
              unit: {type: string, example: records}
              remaining_ms: {type: integer, format: int64, nullable: true, description: The estimated time until completion.}
        note: {type: string, description: Information or advice for the operator. Empty for a healthy voter.}
    Problem:
      type: object
      description: Problem details (RFC 9457).
      required: [type, title, status, name, detail]
      properties:
        type: {type: string}
        title: {type: string}
        status: {type: integer}
        name: {type: string, description: The replicad error name., example: ID_CONFLICT}
        detail: {type: string}
        offset: {type: integer, format: int64, description: "For posts, the offset of the record with this ID."}
        position: {type: integer, description: "For an invalid `q`, the 1-based position of the error in Unicode characters."}
        unconfirmed: {type: boolean, description: "No master has confirmed the read. With level=committed, it would return a possibly stale result."}
    PostProblem:
      allOf:
        - $ref: "#/components/schemas/Problem"
        - type: object
          required: [applied]
          properties:
            id: {type: string, description: The message ID. Omitted only if the Idempotency-Key is invalid.}
            applied:
              type: string
              enum: ["no", "yes", unknown]
              description: >-
                no: this request did not append the message. yes: the master stored the message, but it reached fewer
                nodes than requested and may still be lost. unknown: the message may be in the log.
