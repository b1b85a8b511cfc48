"""The ``replicad-cli import`` command.

An import cannot be undone, so every file is read in full, and every decision is made, before anything is posted:

1. locations.py and bucket.py find the files, and files.py reads them.
2. formats.py and tables.py recognize JSON wrappers and CSV.
3. survey.py parses each file as the gateway will, and rejects it if the records would be useless.
4. rotation.py groups the files into logs, and gives each file a name that rotation does not change.
5. years.py dates the lines that have no year.
6. upload.py posts each file, with these decisions as parameters.

job.py runs these steps. For a bucket, it repeats them for each batch of objects. A scheduled import first asks
schedule.py and state.py what has changed.
"""
