"""The pipeline behind ``replicad-cli import`` (docs/use/import.md).

An import cannot be undone, so each file is checked in full before any of it is posted. A value is read whole, or the
file is skipped with a message that quotes the value and names the option that settles it.

1. Locate: locations.py and bucket.py find the files.
2. Decode and split: reader.py turns a file into entries, with files.py, exports.py, tables.py and columns.py.
3. Date: times.py finds each entry's time, with time_fields.py and spelling.py, and years.py adds missing years.
4. Identify: rotation.py names each file's log, and overlap.py finds the entries that the log already contains, with
   keys.py and numbered.py.
5. Post: upload.py sends the other entries to a gateway, which derives their IDs but does not parse them.

survey.py is the checking pass, and the source of the entries for the preview and for the steps after it. job.py runs
the steps. A scheduled import first asks schedule.py and state.py what has changed.
"""
