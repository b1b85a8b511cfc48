# The gateway serves this as /openapi.json. tests/integration/gateway/test_gateway_openapi.py compares it with the server.
openapi: 3.0.3
info:
  title: replicad gateway
  version: set by the gateway
  description: >-
    replicad is a replicated, append-only log. You post messages. Each becomes a record with an offset: 0, 1, 2, and so
    on. Unknown query parameters and unknown Replicad-* headers are errors. Each path with GET also has HEAD.
  license: {name: Apache-2.0}
security: [{bearer: []}, {basic: []}]

paths:
  /v1/messages:
    post:
      operationId: post
      summary: Append a message
      description: >-
        Needs the role writer. If a node fails, the gateway posts the same id to another one. An error says in `applied`
        whether the message is in the log. An error without `applied`, or no response, means unknown: post the same id
        again.
      parameters:
        - $ref: "#/components/parameters/post_stream"
        - name: id
          in: query
          description: >-
            For webhooks, in place of Idempotency-Key. The id is derived from the token's name, the content, and these request
            headers (header:NAME). With `body`, equal bodies are one message.
          schema: {type: array, maxItems: 16, items: {type: string, pattern: "^(body|header:.+)$"}}
        - name: header
          in: query
          description: For webhooks. A label of the record, as KEY:NAME, whose value is the request header NAME.
          schema: {type: array, maxItems: 16, items: {type: string, pattern: "^[^:]+:"}}
        - name: Idempotency-Key
          in: header
          description: >-
            The id of the message, unique in the log. The prefix "replicad:" is reserved. Without it, the gateway creates
            an id, and you cannot safely repeat a post whose response is lost. It has at most 128 characters after its stream.
          schema: {type: string, minLength: 1, maxLength: 193, pattern: "^[ -~]+$"}
          example: order-17
        - name: Replicad-Headers
          in: header
          description: Labels of the record, as KEY=VALUE separated by commas. Keys and values are percent-encoded.
          schema: {type: string}
          example: kind=order,shop=north
        - name: Replicad-Write-Concern
          in: header
          description: How many nodes must have the record on disk. The default is the master's, usually majority.
          schema: {type: string, pattern: "^(majority|all|0*[1-9][0-9]*)?$", maxLength: 9}
        - name: Replicad-Timeout-Ms
          in: header
          description: How long the gateway tries, and the master waits for the write concern.
          schema: {type: integer, minimum: 1, maximum: 60000, default: 20000}
        - name: Replicad-Expected-Size
          in: header
          description: Append only if the log has exactly this many records; otherwise answer 412.
          schema: {$ref: "#/components/schemas/Offset"}
      requestBody:
        description: >-
          The payload, stored byte for byte whatever its Content-Type. At most 1 MiB by default. A body with
          a `Content-Encoding` is decoded first.
        content:
          application/octet-stream:
            schema: {type: string, format: binary}
      responses:
        "201":
          description: The message was appended.
          content: {application/json: {schema: {$ref: "#/components/schemas/Posted"}}}
        "200":
          description: The same message was in the log already, from an earlier request or an earlier attempt.
          content: {application/json: {schema: {$ref: "#/components/schemas/Posted"}}}
        "4XX":
          description: >-
            This request appended nothing. 409: the log has this id with other content. 412: the log does not have the
            expected size. 413: too large. 415: an unknown Content-Encoding. 408, 429: try again.
          content: {application/problem+json: {schema: {$ref: "#/components/schemas/PostProblem"}}}
        "5XX":
          description: Read `applied`, and post the same id again.
          content: {application/problem+json: {schema: {$ref: "#/components/schemas/PostProblem"}}}

  /v1/batch:
    post:
      operationId: batch
      summary: Append the entries of a batch or a file, which are JSON objects or lines
      description: >-
        Needs the role writer. Each entry becomes a record with its own bytes. With `id`, an entry that is sent again is stored
        once. Pointers are those of RFC 6901.
      parameters:
        - $ref: "#/components/parameters/post_stream"
        - name: stream_from
          in: query
          description: >-
            In place of `stream`, a pointer to the value that follows `stream_prefix` in the stream of each entry. If it is
            missing, invalid or not allowed, `_unassigned` takes its place. The token must have that stream.
          schema: {type: string, pattern: "^/"}
        - name: stream_prefix
          in: query
          description: Required with `stream_from`. A name and a dot, such as `tenant.`.
          schema: {type: string, pattern: "^[a-z0-9._-]{1,52}[.]$"}
        - name: id
          in: query
          description: Pointers to the values that identify an entry.
          schema: {type: array, maxItems: 16, items: {type: string, pattern: "^/"}}
          example: [/id]
        - name: header
          in: query
          description: Labels of each record, as KEY:POINTER.
          schema: {type: array, maxItems: 16, items: {type: string, pattern: "^[^:]+:/"}}
          example: ["user:/user/name"]
        - {name: each, in: query, description: A pointer to the array of entries., schema: {type: string, pattern: "^(/|$)"}}
        - name: file
          in: query
          description: The body is the file with this name, of any size. Entries without an id are identified by their position in it.
          schema: {type: string, minLength: 1, maxLength: 2048}
      requestBody:
        description: At most 16 MiB without `file`, with any Content-Type. It may be compressed with gzip, deflate or zstd.
        content: {application/octet-stream: {schema: {type: string, format: binary}}}
      responses:
        "200": {$ref: "#/components/responses/Stored"}
        default: {$ref: "#/components/responses/Refused"}

  /v1/kubernetes:
    post:
      operationId: kubernetes
      summary: Append the events of the Kubernetes audit webhook
      description: Needs the role writer. Unknown parameters are ignored, and the body has no limit.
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
      description: Needs the role writer. This is OTLP/HTTP.
      parameters:
        - $ref: "#/components/parameters/post_stream"
      requestBody:
        description: An ExportLogsServiceRequest of at most 16 MiB. It may be compressed with gzip, deflate or zstd.
        content:
          application/json: {schema: {type: object}}
          application/x-protobuf: {schema: {type: string, format: binary}}
      responses:
        "200":
          description: All log records are committed. The body is an empty ExportLogsServiceResponse.
          content:
            application/json: {schema: {type: object}}
            application/x-protobuf: {schema: {type: string, format: binary}}
        default: {$ref: "#/components/responses/Refused"}

  /upload:
    post:
      operationId: upload
      summary: Append entries of the systemd journal
      description: Needs the role writer. This is the path of systemd-journal-upload. The body has no limit.
      parameters:
        - $ref: "#/components/parameters/post_stream"
      requestBody:
        description: Entries in the Journal Export Format, with any Content-Type.
        content: {application/octet-stream: {schema: {type: string, format: binary}}}
      responses:
        "200": {$ref: "#/components/responses/Stored"}
        default: {$ref: "#/components/responses/Refused"}

  /v1/records:
    get:
      operationId: list
      summary: Read one page of records
      description: Needs the role reader. A page may have fewer records than `limit`, or none, even if more follow.
      parameters:
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/before"
        - name: newest_first
          in: query
          description: Begin at the end, or below `before`. Pass `next_offset` as the next `before`.
          schema: {type: boolean, default: false}
        - $ref: "#/components/parameters/scan"
        - name: format
          in: query
          description: >-
            With csv, the header Replicad-Next-Offset is present if there may be more records, and Replicad-Begin if
            older records were dropped.
          schema: {type: string, enum: [json, csv], default: json}
        - {name: fields, in: query, description: "With csv, the columns: up to 64 fields, with commas between them.", schema: {type: string, minLength: 1}}
        - name: field
          in: query
          description: With csv, one more column. Its name is taken literally, also with commas.
          schema: {type: array, maxItems: 64, items: {type: string, minLength: 1}}
        - $ref: "#/components/parameters/with_fields"
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 1000}}
        - name: level
          in: query
          description: >-
            committed: what one node knows to be committed; it may be behind the master. linearizable: includes all posts
            that succeeded before. local: also records that may still be lost.
          schema: {type: string, enum: [committed, linearizable, local], default: committed}
        - $ref: "#/components/parameters/min_offset"
        - $ref: "#/components/parameters/q"
        - $ref: "#/components/parameters/streams"
        - $ref: "#/components/parameters/id"
        - $ref: "#/components/parameters/author"
        - $ref: "#/components/parameters/header"
        - $ref: "#/components/parameters/text"
        - $ref: "#/components/parameters/since"
        - $ref: "#/components/parameters/until"
        - $ref: "#/components/parameters/clock"
        - $ref: "#/components/parameters/include_system"
      responses:
        "200":
          description: The records that match all filters, in the order of their offsets, or newest first.
          headers:
            Replicad-Query: {$ref: "#/components/headers/Query"}
            Replicad-Clock: {$ref: "#/components/headers/Clock"}
            Replicad-Streams: {$ref: "#/components/headers/Streams"}
            Replicad-Notes: {$ref: "#/components/headers/Notes"}
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
            text/csv: {schema: {type: string}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/count:
    get:
      operationId: count
      summary: Count the records that match, in all or by fields and by time
      description: >-
        Needs the role reader. The answer is exact and complete, or an error: 503 if it takes more than 30 s, and 400 if
        it has more than 100,000 rows, or 4 million characters of values, before `top` is cut.
      parameters:
        - name: by
          in: query
          description: A row for each value of this field, or for each pair of values of two fields.
          schema: {type: array, maxItems: 2, items: {type: string, minLength: 1}}
        - {name: top, in: query, description: Only the most frequent values. Needs `by`., schema: {type: integer, minimum: 1, maximum: 100000}}
        - name: rarest
          in: query
          description: Only the least frequent values, the rarest first. Needs `by`; not with `top`.
          schema: {type: integer, minimum: 1, maximum: 100000}
        - name: every
          in: query
          description: >-
            The width of buckets of time. Weeks start on Monday, years on 1 January, and other buckets at multiples of their
            width since 1970, all in UTC.
          schema: {type: string}
          example: 1h
        - name: buckets
          in: query
          description: >-
            The gateway chooses the width, of at least a second, so that the matches span at most this many buckets. Not with
            `every` or `by`.
          schema: {type: integer, minimum: 2, maximum: 1000}
        - {name: level, in: query, schema: {type: string, enum: [committed, linearizable], default: committed}}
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
        - $ref: "#/components/parameters/clock"
        - $ref: "#/components/parameters/include_system"
      responses:
        "200":
          description: The counts.
          content: {application/json: {schema: {$ref: "#/components/schemas/Counts"}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/fields:
    get:
      operationId: fields
      summary: List the fields of the newest records that match
      description: Needs the role reader. The answer is 503 if it takes more than 30 s.
      parameters:
        - {name: limit, in: query, description: The most records to examine., schema: {type: integer, minimum: 1, maximum: 1000, default: 1000}}
        - $ref: "#/components/parameters/min_offset"
        - $ref: "#/components/parameters/q"
        - $ref: "#/components/parameters/streams"
        - $ref: "#/components/parameters/id"
        - $ref: "#/components/parameters/author"
        - $ref: "#/components/parameters/header"
        - $ref: "#/components/parameters/text"
        - $ref: "#/components/parameters/since"
        - $ref: "#/components/parameters/until"
        - $ref: "#/components/parameters/clock"
        - $ref: "#/components/parameters/include_system"
      responses:
        "200":
          description: The fields of payloads and headers.
          content: {application/json: {schema: {$ref: "#/components/schemas/Fields"}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/records/{id}:
    get:
      operationId: get
      summary: Read the committed record with this id
      description: Needs the role reader. Finds every message that a majority has acknowledged; otherwise answers 404,
        which names the records ID~... of a source.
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
      summary: Get the receipt of the record with this id
      description: >-
        Needs the role reader, or writer for the caller's own records. Waits until the record is committed.
      parameters:
        - {name: id, in: path, required: true, schema: {type: string, minLength: 1}, example: order-17}
        - $ref: "#/components/parameters/id_stream"
        - {$ref: "#/components/parameters/cosigners"}
        - {$ref: "#/components/parameters/all_voters"}
        - {$ref: "#/components/parameters/timeout_ms"}
        - {$ref: "#/components/parameters/bare"}
      responses:
        "200":
          description: The receipt, in the format C2SP tlog-proof.
          content: {text/plain: {schema: {type: string}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/receipts:
    get:
      operationId: receiptAtOffset
      summary: Get the receipt of the record with an id, or at an offset
      description: >-
        As with the id in the path, which a proxy may change. Give either `id` or `offset`.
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
          description: The receipt, in the format C2SP tlog-proof.
          content: {text/plain: {schema: {type: string}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/checkpoint:
    get:
      operationId: checkpoint
      summary: Get a signed statement of the log's size and root
      description: >-
        Needs the role reader, admin or monitor. With `old_size`, the checkpoint follows the line `old N`, the hashes of
        the consistency proof in base64, and an empty line.
      parameters:
        - {name: old_size, in: query, description: The size of an earlier checkpoint., schema: {$ref: "#/components/schemas/Offset"}}
        - {$ref: "#/components/parameters/cosigners"}
        - {$ref: "#/components/parameters/all_voters"}
        - {$ref: "#/components/parameters/timeout_ms"}
      responses:
        "200":
          description: The checkpoint, in the format C2SP tlog-checkpoint.
          content: {text/plain: {schema: {type: string}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/policy:
    get:
      operationId: policy
      summary: Get the public keys that verify receipts and checkpoints
      description: >-
        Needs any role of a client.
      parameters:
        - {$ref: "#/components/parameters/cosigners"}
      responses:
        "200":
          description: The policy, in the format C2SP tlog-policy.
          content: {text/plain: {schema: {type: string}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/consumers:
    get:
      operationId: listConsumers
      summary: List the named consumers
      description: Needs the role reader, admin or monitor.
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
      summary: Get the position and the lag of a consumer
      description: Needs the role reader, admin or monitor.
      parameters:
        - $ref: "#/components/parameters/consumer"
      responses:
        "200": {$ref: "#/components/responses/Consumer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/consumers/{name}/add:
    post:
      operationId: addConsumer
      summary: Create a consumer
      description: Needs the role admin.
      parameters:
        - $ref: "#/components/parameters/consumer"
        - {name: from, in: query, required: true, schema: {$ref: "#/components/schemas/Place"}}
        - $ref: "#/components/parameters/owner"
        - $ref: "#/components/parameters/warn_after_ms"
        - {name: plain, in: query, description: See the schema Consumer., schema: {type: boolean}}
      responses:
        "200": {$ref: "#/components/responses/Consumer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/consumers/{name}/reset:
    post:
      operationId: resetConsumer
      summary: Change the position or the settings of a consumer
      description: Needs the role admin.
      parameters:
        - $ref: "#/components/parameters/consumer"
        - {name: to, in: query, schema: {$ref: "#/components/schemas/Place"}}
        - $ref: "#/components/parameters/owner"
        - $ref: "#/components/parameters/warn_after_ms"
        - {name: plain, in: query, description: See the schema Consumer., schema: {type: boolean}}
        - {name: give_up_below, in: query, description: Sets `given_up`. These records can be lost for ever., schema: {$ref: "#/components/schemas/Offset"}}
      responses:
        "200": {$ref: "#/components/responses/Consumer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/consumers/{name}/remove:
    post:
      operationId: removeConsumer
      summary: Remove a consumer
      description: Needs the role admin.
      parameters:
        - $ref: "#/components/parameters/consumer"
      responses:
        "200": {$ref: "#/components/responses/Consumer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/consumers/{name}/commit:
    post:
      operationId: commitConsumer
      summary: Move a consumer forward
      description: Needs the role admin, or reader for the owner. The status is 409 if the consumer has another version.
      parameters:
        - $ref: "#/components/parameters/consumer"
        - {name: position, in: query, required: true, schema: {$ref: "#/components/schemas/Offset"}}
        - {name: version, in: query, required: true, description: That of the consumer when you read its position., schema: {type: string}}
        - {name: note, in: query, description: At most 512 characters of printable ASCII., schema: {type: string}}
      responses:
        "200": {$ref: "#/components/responses/Consumer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/stream:
    get:
      operationId: stream
      summary: Read committed records, and wait for new ones
      description: Needs the role reader. The response continues if a node fails.
      parameters:
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/with_fields"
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
        - $ref: "#/components/parameters/clock"
        - $ref: "#/components/parameters/include_system"
      responses:
        "200":
          description: >-
            Server-sent events: `id` is the offset, and `data` is a Record. Without records, there is a comment about once
            a second. An error ends the response with an event named `problem`, whose `data` is a Problem.
            If it leaves out dropped records, the header Replicad-Begin has the offset of the oldest kept one.
            With `q`, `clock` or `stream`, an event named `explanation` comes first, and again if it changes. Its `data` is an Explanation.
          headers:
            Replicad-Query: {$ref: "#/components/headers/Query"}
            Replicad-Clock: {$ref: "#/components/headers/Clock"}
            Replicad-Streams: {$ref: "#/components/headers/Streams"}
            Replicad-Notes: {$ref: "#/components/headers/Notes"}
          content: {text/event-stream: {schema: {type: string}}}
        default: {$ref: "#/components/responses/Problem"}

  /v1/status:
    get:
      operationId: status
      summary: Read the state of the cluster and of each node
      description: >-
        Needs the role monitor, reader or admin. The gateway asks all nodes, and judges their answers as `replicad-cli
        status` does. The status is 200 whatever the `condition`; 503 if no node answers.
      responses:
        "200":
          description: The state.
          content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}
        default: {$ref: "#/components/responses/Problem"}

  /metrics:
    get:
      operationId: metrics
      summary: Read the gateway's metrics
      description: Needs the role monitor.
      responses:
        "200":
          description: The metrics in Prometheus's text format.
          content: {text/plain: {schema: {type: string}}}
        default: {$ref: "#/components/responses/Problem"}

  /livez:
    get:
      operationId: live
      summary: Check that the gateway runs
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
    basic:
      type: http
      scheme: basic
      description: The password is the token, and the user name is ignored. A post with an Origin header gets 403.

  parameters:
    from:
      name: from
      in: query
      description: The first offset; by default the oldest one. If it was dropped, the answer is 410 with the begin as `offset`.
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
      description: Each record also has `fields`. Not with csv.
      schema: {type: boolean, default: false}
    min_offset:
      name: min_offset
      in: query
      description: First wait until the node has this offset; answer 503 after 20 s.
      schema: {$ref: "#/components/schemas/Offset"}
    q:
      name: q
      in: query
      description: >-
        Only records that match this query (docs/use/search.md). An invalid one gets 400 with its `position`. Pass values
        that you do not trust in `text`, `header`, `author` or `id`.
      schema: {type: string, minLength: 1, maxLength: 4096}
      example: "verb:(delete OR patch) NOT user.name:system:*"
    streams:
      name: stream
      in: query
      description: >-
        Only records of these streams (docs/operate/streams.md); NAME.* means all below a name. The default is all that
        the token has, and others get 403. A single name is also put before `id`.
      schema: {type: array, maxItems: 32, items: {type: string, pattern: "^[a-z0-9._-]{1,64}([.][*])?$"}}
    post_stream:
      name: stream
      in: query
      description: >-
        The stream of the records. It is put before each id, with a colon, unless it is there. The default is the token's
        stream if it has exactly one, except for a post that has an Idempotency-Key and no query.
      schema: {$ref: "#/components/schemas/Stream"}
    id_stream:
      name: stream
      in: query
      description: It is put before the id, with a colon, unless it is there. Not with `offset`.
      schema: {$ref: "#/components/schemas/Stream"}
    clock:
      name: clock
      in: query
      description: Which time of a record counts for `since`, `until` and buckets. A sender cannot forge the arrival.
      schema: {type: string, enum: [arrival, event], default: arrival}
    id: {name: id, in: query, description: The record with this id; otherwise the records ID~... of a source., schema: {type: string, minLength: 1}}
    author: {name: author, in: query, description: Only records of this author., schema: {type: string, minLength: 1}}
    header:
      name: header
      in: query
      description: Only records with all these headers, each as KEY=VALUE.
      schema: {type: array, maxItems: 64, items: {type: string, pattern: "^[^=]+="}}
    text:
      name: text
      in: query
      description: Only records whose payload contains each of these texts as whole words, in any case.
      schema: {type: array, maxItems: 16, items: {type: string, minLength: 1, maxLength: 1024}}
    since:
      name: since
      in: query
      description: >-
        Only records with this time or a later one. ISO 8601, in UTC unless it has an offset; an age such as 2h or 7d;
        or a Unix time of 10 digits (seconds) or 13 (milliseconds).
      schema: {type: string}
      example: "2026-01-31T12:00:00Z"
    until:
      name: until
      in: query
      description: Only records with an earlier time, written as for `since`.
      schema: {type: string}
      example: "2126-01-31"
    include_system:
      name: include_system
      in: query
      description: Also return each new master's first record, and audit records. Without these, the offsets have gaps.
        A filter on a `replicad:` id or header, or on a `node:` author, always includes them.
      schema: {type: boolean, default: false}
    consumer: {name: name, in: path, required: true, schema: {type: string, pattern: "^[a-z0-9][a-z0-9._-]{0,63}$"}}
    owner: {name: owner, in: query, description: A principal with the role reader that may commit., schema: {type: string}}
    warn_after_ms:
      name: warn_after_ms
      in: query
      description: The status is a warning while a record has waited longer. At first three hours.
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
      description: Also wait for the other voters, for up to two seconds. Set it for a proof that you store.
      schema: {type: boolean, default: false}
    bare:
      name: bare
      in: query
      description: Leave out the salt. The receipt then proves neither payload nor headers.
      schema: {type: boolean, default: false}

  headers:
    Query:
      description: For CSV and /v1/stream, the `query` of the Explanation, percent-encoded. After at most 1,400 bytes it ends with " (cut)".
      schema: {type: string}
    Clock: {description: "For CSV and /v1/stream, its `clock`.", schema: {type: string}}
    Streams: {description: "For CSV and /v1/stream, its `streams` if it has any, with commas between them.", schema: {type: string}}
    Notes:
      description: For CSV and /v1/stream, its `notes` if it has any, as lines. Encoded and cut like the query.
      schema: {type: string}

  responses:
    Problem:
      description: An error. Try again if its status is 429, or 500 or higher.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    Stored:
      description: All entries are committed.
      content:
        application/json:
          schema:
            type: object
            required: [records, duplicates]
            properties:
              records: {type: integer, description: "One for each entry, or for each part of a large one."}
              duplicates: {type: integer, description: How many of them were in the log already.}
              unrecognized: {type: integer, description: "Entries that are stored, but not recognized as events. Absent if none."}
              first_unrecognized:
                type: object
                required: [entry, id, reason, detail]
                properties:
                  entry: {type: integer, description: "Its number in the body, from 1."}
                  id: {type: string, description: The id of its first record.}
                  reason: {type: string, enum: [binary, not_json, no_array, no_id, no_stream, too_large]}
                  detail: {type: string, description: The cause and the remedy.}
    Refused:
      description: >-
        Some entries may be stored. Send the request again after 429 or 503. A token that the nodes refuse, or that lacks the stream,
        also gets 503, so that the sender keeps its data.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    Consumer:
      description: The consumer.
      content: {application/json: {schema: {$ref: "#/components/schemas/Consumer"}}}
    Healthy:
      description: The check has passed.
      content:
        application/json:
          schema: {type: object, required: [status], properties: {status: {type: string, enum: [ok]}}}

  schemas:
    Offset: {type: integer, format: int64, minimum: 0, maximum: 9223372036854775807}
    Stream: {type: string, pattern: "^[a-z0-9._-]{1,64}$"}
    Role: {type: string, enum: [master, worker]}
    Place: {type: string, description: "`start`, `end`, an offset, or a time as for `since`.", example: start}
    Consumer:
      type: object
      required: [name, position, lag, lag_ms, warn_after_ms, owner, note, version, action, origin, commit_size]
      properties:
        name: {type: string}
        position: {type: integer, description: The offset of the next record to process.}
        lag: {type: integer, description: The number of committed records from the first one that waits.}
        lag_ms: {type: integer, description: The age of that record.}
        warn_after_ms: {type: integer}
        owner: {type: string}
        note: {type: string, description: From the last commit.}
        version: {type: string, description: For the next commit.}
        action: {type: string, enum: [add, commit, reset, change, remove], description: The last change.}
        origin: {type: string, description: Of the log when the position was set.}
        commit_size: {type: integer, description: The number of committed records.}
        released: {type: integer, nullable: true, description: The archiver has found the kept records below it intact. Null without an archiver.}
        release_age_ms: {type: integer, description: How long ago that was.}
        fault: {type: string, description: A break in the archive that the archiver cannot mend.}
        plain: {type: boolean, description: "It is no archive: retention follows its position, and needs no release."}
        given_up: {type: integer, description: Retention may drop the records below it without this consumer.}
        limited: {type: boolean, description: A token with streams has committed. Retention does not follow the position until an admin resets it.}
        begin: {type: integer, description: The oldest offset that all nodes keep.}
        expired: {type: integer, description: "The records below it have expired, and wait for no other consumer's position."}
    Posted:
      type: object
      required: [id, offset, duplicate, nodes]
      properties:
        id: {type: string}
        offset: {$ref: "#/components/schemas/Offset"}
        duplicate: {type: boolean}
        nodes: {type: integer, description: The number of voting nodes that had the record on disk.}
    Record:
      type: object
      required: [offset, epoch, time, id, stream, author, headers, committed, encrypted, decrypted, payload]
      properties:
        offset: {$ref: "#/components/schemas/Offset"}
        epoch: {type: integer, format: int64, description: Each new master has a higher epoch.}
        time: {type: string, format: date-time, description: When the master appended it.}
        id: {type: string}
        stream: {type: string, description: The part of the id before its first colon. Empty if that is no name of a stream.}
        author: {type: string, description: The name of the token or certificate that posted it.}
        headers: {type: object, additionalProperties: {type: string}}
        committed: {type: boolean, description: False only at level local.}
        encrypted: {type: boolean, description: The writer has encrypted the payload.}
        decrypted: {type: boolean, description: Always false; the gateway has no keys.}
        payload: {type: string, format: byte}
        text: {type: string, description: The payload as text. Missing if it is not UTF-8 or is encrypted.}
        fields:
          type: array
          description: Only with `with_fields`. Pairs of a field's name and its values, as a query sees them.
          items:
            type: array
            minItems: 2
            maxItems: 2
            items: {oneOf: [{type: string}, {type: array, items: {type: string}}]}
    Page:
      type: object
      required: [records, next_offset, has_more, stale, size, begin, explanation]
      properties:
        records: {type: array, items: {$ref: "#/components/schemas/Record"}}
        next_offset: {type: integer, format: int64, description: "The `from` of the next page; newest first, its `before`."}
        has_more: {type: boolean, description: False if this page reaches the end of the records to read.}
        stale:
          type: boolean
          description: True if the gateway reaches no node that is in sync with a master. The log may have more records.
        size: {type: integer, format: int64, description: The size of the log that the node has seen at this level.}
        begin: {type: integer, format: int64, description: The oldest offset that the node keeps.}
        explanation: {$ref: "#/components/schemas/Explanation"}
    Explanation:
      type: object
      description: How the node interpreted the filters.
      required: [query, clock, notes, unknown_fields, has_undated, streams]
      properties:
        query: {type: string, description: "All filters as one query, with all parentheses."}
        clock: {type: string, enum: [arrival, event]}
        notes: {type: array, items: {type: string}, description: What the answer may not show; for people.}
        unknown_fields: {type: array, items: {type: string}, description: Fields of the request that no recent record has.}
        has_undated: {type: boolean, description: "The arrival was used for some records, because their event has no time."}
        streams:
          type: array
          items: {type: string}
          description: The answer covers only these; empty for all records. Do not join answers that differ in them.
    Counts:
      type: object
      required: [total, by, every_ms, rows, distinct, missing, from_offset, before_offset, since, until, stale, explanation]
      properties:
        total: {type: integer, format: int64, description: The number of matches. One with several values is in several rows.}
        by: {type: array, items: {type: string}}
        every_ms: {type: integer, format: int64, description: The width of the buckets; 0 without buckets. A calendar year is given as 366 days.}
        rows:
          type: array
          description: The oldest bucket first, then the most frequent values. No row has the count 0.
          items:
            type: object
            required: [time, values, count]
            properties:
              time: {type: string, nullable: true, description: "The start of the bucket, in RFC 3339."}
              values:
                type: array
                description: One for each field of `by`; null for the records without that field.
                items: {type: string, nullable: true}
              count: {type: integer, format: int64}
        distinct: {type: integer, description: "The number of different `values`, also those that `top` or `rarest` has cut."}
        missing:
          type: integer
          format: int64
          description: The number of matches whose `values` are all null, also if their rows were cut.
        from_offset: {$ref: "#/components/schemas/Offset"}
        before_offset: {type: integer, format: int64, description: "To count only later records, pass it as `from`."}
        since: {type: string, nullable: true, description: "That of the request, in RFC 3339."}
        until: {type: string, nullable: true, description: "That of the request, in RFC 3339."}
        stale: {type: boolean, description: As for a Page.}
        explanation: {$ref: "#/components/schemas/Explanation"}
    Fields:
      type: object
      required: [total, fields, explanation]
      properties:
        total: {type: integer, description: The number of examined records.}
        fields:
          type: array
          description: Sorted by name.
          items:
            type: object
            required: [name, count, example]
            properties:
              name: {type: string}
              count: {type: integer, description: The number of examined records that have it.}
              example: {type: string, description: The first 64 characters of its value in the newest of them.}
        explanation: {$ref: "#/components/schemas/Explanation"}
    Status:
      type: object
      description: The fields from `cluster` to `master` are those of one node; the one that the gateway uses, if it answers.
      required:
        [condition, reason, summary, remedy, accepts_posts, failover, spare, cluster, log_id, node, version, role, detail,
         size, commit_size, master, nodes]
      properties:
        condition:
          type: string
          enum: [ok, warning, critical]
          description: >-
            critical: a post with the default write concern cannot commit, or the log has forked. warning: something needs attention.
        reason:
          type: string
          description: A stable name of the problem, such as no_majority; empty if the condition is ok. More may be added.
        summary: {type: string, description: The condition as one sentence for people.}
        remedy: {type: string, description: What to do; empty if the condition is ok.}
        accepts_posts: {type: boolean, description: True if a post with the default write concern can commit.}
        failover: {type: string, description: Whether another node can take over; for people.}
        retention: {type: string, description: "Where the log begins, and what retention waits for; for people."}
        begin: {type: integer, format: int64, description: The oldest offset that the node keeps.}
        spare:
          type: integer
          nullable: true
          description: How many more voters may fail; negative if too many have; null if no master reports it.
        cluster: {type: string}
        log_id: {type: string, description: It changes when the log is restored from a backup.}
        origin: {type: string, description: The name of the log in checkpoints. Empty until a master has begun the log.}
        node: {type: string}
        version: {type: string}
        role: {$ref: "#/components/schemas/Role"}
        detail: {type: string, description: What the node is doing.}
        size: {type: integer, format: int64, description: The number of records on its disk.}
        commit_size: {type: integer, format: int64, description: The number of records that it knows to be committed.}
        master: {type: string, description: Empty if the node has no contact with a master.}
        nodes: {type: array, items: {$ref: "#/components/schemas/Node"}}
    Node:
      type: object
      description: A field is null if its value is unknown.
      required:
        [name, address, role, voter, condition, state, health, lag, epoch, size, commit_size, version, uptime_ms, note]
      properties:
        name: {type: string, description: '"?" for an address of the gateway that does not answer and that no node knows.'}
        address: {type: string}
        role: {type: string, nullable: true, enum: [master, worker, null]}
        voter: {type: boolean}
        problems:
          type: array
          nullable: true
          items: {type: string}
          description: The reasons of the problems that the node has found by itself, such as disk_slow. More may be added.
        condition:
          type: string
          enum: [ok, warning, critical]
          description: "critical: unreachable or UNHEALTHY. warning: not HEALTHY, or `note` names a problem."
        state:
          type: string
          description: >-
            open: a master that accepts posts. following: a worker that is connected to it. unreachable: it does not
            answer the gateway. For other states, see `note`.
        health: {type: string, enum: [HEALTHY, DEGRADED, SUSPECTED, UNHEALTHY, unknown], description: As the master reports it.}
        lag: {type: integer, format: int64, nullable: true, description: The number of the master's records that it lacks.}
        epoch: {type: integer, format: int64, nullable: true}
        size: {type: integer, format: int64, nullable: true}
        commit_size: {type: integer, format: int64, nullable: true}
        version: {type: string, nullable: true}
        uptime_ms: {type: integer, format: int64, nullable: true}
        note: {type: string, description: What the operator should know or do; empty for a healthy voter.}
    Problem:
      type: object
      description: Problem details (RFC 9457).
      required: [type, title, status, name, detail]
      properties:
        type: {type: string}
        title: {type: string}
        status: {type: integer}
        name: {type: string, description: replicad's name of the error., example: ID_CONFLICT}
        detail: {type: string}
        offset: {type: integer, format: int64, description: For a post; the offset of the record with this id.}
        position: {type: integer, description: "For an invalid `q`; the place of the fault, in Unicode characters from 1."}
    PostProblem:
      allOf:
        - $ref: "#/components/schemas/Problem"
        - type: object
          required: [applied]
          properties:
            id: {type: string, description: The id of the message. Missing only if the Idempotency-Key is invalid.}
            applied:
              type: string
              enum: ["no", "yes", unknown]
              description: >-
                no: this request did not append the message. yes: the master has it, but fewer nodes than requested, so it
                may still be lost. unknown: it may be in the log.
