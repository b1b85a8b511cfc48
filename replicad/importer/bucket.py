"""List and download the objects under an ``s3://`` URL. Their names and content are untrusted.

Objects are downloaded in batches, because each one is read at least twice. A name never becomes a local path.

Cloud services write below a directory for each account and region, and then for each date. A routine listing walks down
to the dates, so it finds new accounts and regions, but its cost does not grow with the history.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Generator, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, nullcontext
from datetime import date
from functools import partial
from pathlib import Path
from tempfile import SpooledTemporaryFile
from typing import IO, Any
from urllib.parse import quote

from replicad.errors import BadRequest, ColdFileError, TargetError, UnreadableFileError
from replicad.files import scratch_root
from replicad.importer.files import MIN_CONTENT_BYTES, BadFile, LogFile
from replicad.importer.listener import Listener, name_text
from replicad.importer.locations import Excludes, Listed, Location
from replicad.net import s3

SCHEME = "s3://"
TIMEOUT_S = 30.0
ATTEMPTS = 3
THREADS = 8  # fewer than boto3's 10 connections
BATCH_OBJECTS = 200  # two batches are open at a time, within the usual limit of 1,024 files
BATCH_BYTES = 256 << 20
MEMORY_BYTES = 256 << 10  # larger objects are downloaded to a temporary file
MAX_OBJECT_BYTES = 1 << 30
#: Logs compress by a factor of 10 to 50. Anything far beyond that could keep the other objects waiting for hours.
MAX_RATIO = 200
MIN_ENTRIES = 10_000  # allowed at any ratio
MAX_FAILURES = 20  # consecutive downloads, after which the server is taken to be down
MAX_DEPTH = 10  # of the directories above the dates
MANY_DIRECTORIES = 50  # are walked one by one only if they contain dates
PROBED_DIRECTORIES = 40  # to find that out

#: As in 2027/, year=2027/, dt=2027-01-05/ and 2027010510/.
_DATE = re.compile(
    r"(?P<label>\w+=)?(?P<year>20\d\d)(?:-?(?P<month>0[1-9]|1[0-2])(?:-?(?P<day>[0-3]\d)(?:[-T]?[0-2]\d)?)?)?/"
)
#: What follows a year's directory, by its label.
_MONTH_AND_DAY = {None: "%m/%d", "year=": "month=%m/day=%d", "y=": "m=%m/d=%d"}
_ELSEWHERE = "if it is genuine, download it and import the file"


class _Object(LogFile):
    """An object and its temporary copy."""

    def __init__(self, listed: Listed, *, path: Path, name: str) -> None:
        super().__init__(path, key=listed.key, name=name, size_bytes=listed.size_bytes, modified_ns=listed.modified_ns)
        self.copy = SpooledTemporaryFile(MEMORY_BYTES, dir=scratch_root())  # noqa: SIM115 - closed with its batch
        self.may_grow = False

    def _open(self) -> AbstractContextManager[IO[bytes]]:
        self.copy.seek(0)
        return nullcontext(self.copy)

    def check_content(self, *, size_bytes: int = 0, entries: int = 0) -> None:
        if size_bytes > max(MIN_CONTENT_BYTES, MAX_RATIO * self.size_bytes):
            raise BadFile(f"it expands to more than {MAX_RATIO} times its size; {_ELSEWHERE}")
        if entries > max(MIN_ENTRIES, self.size_bytes):
            raise BadFile(f"it has more entries than bytes; {_ELSEWHERE}")


class Bucket(Location):
    """The object at a URL, or the objects below it. Its methods raise TargetError if the bucket cannot be read."""

    is_local = False

    def __init__(self, url: str, source: str | None, excludes: Excludes, listener: Listener) -> None:
        self._bucket, _, key = url.removeprefix(SCHEME).partition("/")
        if not re.fullmatch(r"[\w.-]+", self._bucket, re.ASCII) or not key.isprintable():
            raise BadRequest("the URL is invalid; use s3://BUCKET/PREFIX, and put credentials in AWS_* variables")
        self.prefix = f"{key}/" if key and not key.endswith("/") else key
        self._exact_key = None if source or key == self.prefix else key
        self._listener = listener
        self._s3 = s3.new_client(url, timeout_s=TIMEOUT_S, attempts=ATTEMPTS)
        self._is_stopping = threading.Event()
        self._failures = 0
        self.excludes = excludes
        # By default, an object has the same identity under any prefix.
        self.source = source or f"{SCHEME}{self._bucket}"
        self.directory = self.path_of(f"{self.prefix}name" if source else "name").parent

    def path_of(self, key: str) -> Path:
        # Path would drop an empty part or a dot, so that different keys had the same identity.
        parts = [quote(part, safe=" =:+,@") if part.strip(".") else f"%{part}" for part in key.split("/")]
        return Path("s3:", self._bucket, *parts)

    def name_of(self, key: str) -> str:
        return f"{SCHEME}{self._bucket}/{key}"

    def listing(self, *, recent: date | None = None) -> Iterator[Listed]:
        for item in self._items(recent):
            key = item["Key"]
            is_placeholder = key.endswith("/") and not item["Size"]  # web consoles create these for folders
            if not is_placeholder and key not in self.excludes:
                yield Listed(key, item["ETag"], item["Size"], int(item["LastModified"].timestamp()) * 10**9)

    def _items(self, recent: date | None) -> Iterator[dict[str, Any]]:
        is_empty = True
        for page in self._walk(recent) if recent else self._pages(self.prefix):
            is_empty &= not page.get("Contents") and not page.get("CommonPrefixes")
            yield from page.get("Contents", ())
        if is_empty and self._exact_key:
            try:
                page = next(self._pages(self._exact_key, Delimiter="/"))
            except TargetError as exc:
                if s3.error_code(exc.__cause__) == "AccessDenied":  # a policy may allow only the directory
                    return
                raise
            yield from (item for item in page.get("Contents", ()) if item["Key"] == self._exact_key)

    def _pages(self, prefix: str, **options: str) -> Iterator[dict[str, Any]]:
        url = self.name_of(prefix)
        return s3.listing(self._s3, "list_objects_v2", url, Bucket=self._bucket, Prefix=prefix, **options)

    def _walk(self, recent: date) -> Iterator[dict[str, Any]]:
        """Yield pages that cover everything except the directories for dates before ``recent``."""
        directories = [self.prefix]
        with ThreadPoolExecutor(THREADS) as pool:
            for _ in range(MAX_DEPTH):
                visits = pool.map(partial(self._visit, recent=recent), directories)
                directories = []
                for pages, children in visits:
                    yield from pages
                    directories += children
        for directory in directories:
            yield from self._pages(directory)

    def _visit(self, directory: str, *, recent: date) -> tuple[list[dict[str, Any]], list[str]]:
        """Return the pages for a directory and its recent dates, and the subdirectories that remain to be visited."""
        pages = list(self._pages(directory, Delimiter="/"))
        children = [child for child in _children(pages) if child not in self.excludes]
        dates = {child: match for child in children if (match := _DATE.fullmatch(child, len(directory)))}
        others = [child for child in children if child not in dates]
        if len(others) > MANY_DIRECTORIES and not self._leads_to_dates(others):
            return list(self._pages(directory)), []
        for child, match in dates.items():
            parts = tuple(int(part) for part in match.group("year", "month", "day") if part)
            if parts == (recent.year,) and match["label"] in _MONTH_AND_DAY:
                pages += self._pages(child, StartAfter=child + recent.strftime(_MONTH_AND_DAY[match["label"]]))
            elif parts >= (recent.year, recent.month, recent.day)[: len(parts)]:
                pages += self._pages(child)
        return pages, others

    def _leads_to_dates(self, directories: list[str]) -> bool:
        """Search depth first, because the first directories may be empty or be those of another service."""
        pending = directories[::-1]
        for _ in range(PROBED_DIRECTORIES):
            if not pending:
                break
            directory = pending.pop()
            children = _children([next(self._pages(directory, Delimiter="/"))])
            if any(_DATE.fullmatch(child, len(directory)) for child in children):
                return True
            pending += reversed(children)
        return False

    def probe(self, file: Listed) -> None:
        try:
            with s3.as_target_error(self.name_of(file.key)):
                s3.object_body(self._s3, Bucket=self._bucket, Key=file.key, Range="bytes=0-0").close()
        except ColdFileError:  # S3 checks the permission first
            return
        except UnreadableFileError as exc:
            raise BadFile(str(exc)) from exc

    def is_one_batch(self, files: Sequence[Listed]) -> bool:
        return len(list(_grouped(files))) <= 1

    def batches(self, files: Sequence[Listed]) -> Generator[list[LogFile], None, None]:
        groups = _grouped(files)
        started: list[dict[_Object, Future[None]]] = []
        pool = ThreadPoolExecutor(THREADS)
        try:
            while True:
                # Download the next batch while the caller imports this one.
                while len(started) < 2 and (group := next(groups, None)):
                    objects = [
                        _Object(file, path=self.path_of(file.key), name=self.name_of(file.key)) for file in group
                    ]
                    started.append({file: pool.submit(self._download, file) for file in objects})
                if not started:
                    return
                yield [file for file, download in started[0].items() if self._has_arrived(file, download)]
                for file in started.pop(0):
                    file.copy.close()
        finally:
            self._is_stopping.set()
            pool.shutdown(cancel_futures=True)
            for batch in started:
                for file in batch:
                    file.copy.close()

    def _download(self, file: _Object) -> None:
        too_large = BadFile(f"it is larger than {MAX_OBJECT_BYTES >> 30} GiB; {_ELSEWHERE}")
        if file.size_bytes > MAX_OBJECT_BYTES:
            raise too_large
        with (
            s3.as_target_error(file.name),
            closing(s3.object_body(self._s3, Bucket=self._bucket, Key=file.key)) as body,
        ):
            while not self._is_stopping.is_set() and (part := body.read(MEMORY_BYTES)):
                file.copy.write(part)
                if file.copy.tell() > MAX_OBJECT_BYTES:
                    raise too_large
        file.size_bytes = file.copy.tell()  # it may have been overwritten since the listing

    def _has_arrived(self, file: _Object, download: Future[None]) -> bool:
        """Wait for a download, and report it if it has failed."""
        try:
            download.result()
        except (BadFile, UnreadableFileError) as exc:
            if s3.error_code(exc.__cause__) == "NoSuchKey":
                self._listener.deleted.append(file.key)
                self._listener.note(f"{name_text(file.name)} was deleted before it could be imported", path=file.name)
            else:
                self._listener.skip(file.name, str(exc), key=file.key)
        except TargetError as exc:
            self._listener.skip(file.name, str(exc).removeprefix(f"{file.name}: "), key=file.key)
            self._failures += 1
            if self._failures >= MAX_FAILURES:
                raise
        except OSError as exc:
            remedy = "free some space, or set TMPDIR to another directory"
            reason = f"cannot download it to {scratch_root()}: {exc.strerror}; {remedy}"
            self._listener.skip(file.name, reason, key=file.key)
        else:
            self._failures = 0
            return True
        return False


def _children(pages: list[dict[str, Any]]) -> list[str]:
    return [entry["Prefix"] for page in pages for entry in page.get("CommonPrefixes", ())]


def _grouped(files: Sequence[Listed]) -> Iterator[list[Listed]]:
    group: list[Listed] = []
    size_bytes = 0
    for file in files:
        if group and (len(group) == BATCH_OBJECTS or size_bytes + file.size_bytes > BATCH_BYTES):
            yield group
            group = []
            size_bytes = 0
        group.append(file)
        size_bytes += file.size_bytes
    if group:
        yield group
