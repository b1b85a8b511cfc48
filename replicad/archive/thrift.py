"""Decode Thrift's compact protocol, in which Parquet stores its metadata, and refuse fields that we do not expect.

A struct is a sequence of fields, and ends with a zero byte. Each field begins with one byte: its high four bits are
the difference to the id of the field before, and its low four bits are the *kind* of the value.
Source: doc/specs/thrift-compact-protocol.md of Apache Thrift.

The caller describes what it expects with a *schema*, which is one of:

- a kind, such as I32;
- a list with the schema of the elements;
- for a struct, a dict of ``id: (name, schema)``. An id that it lacks is refused, unless it is higher than all of them:
  such a field is of a later version of the format, and is decoded as ANY;
- ANY, which accepts every value; or FORBIDDEN, which accepts none.
"""

from __future__ import annotations

from typing import Any

from replicad.log.parsing import varint_at

StructSchema = dict[int, tuple[str, Any]]
#: A decoded struct: its values by name, or by id if the schema has no name for them.
Struct = dict[str | int, Any]

# The kinds. A field of the type bool has no bytes of its own: its kind is BOOL for true, and _FALSE for false.
BOOL = 1
_FALSE = 2
_I8 = 3
I16 = 4
I32 = 5
I64 = 6
BINARY = 8
_LIST = 9
_STRUCT = 12

ANY = None
FORBIDDEN = 0  # no value has this kind

_BITS = {I16: 16, I32: 32, I64: 64}
_LONG_LIST = 15  # in place of the length of a list: the length follows as a varint
_FOREIGN = "a field that replicad does not write"


class ThriftDecoder:
    """Reads from the beginning of ``data``. Raises ValueError, LookupError or RecursionError if that is malformed."""

    def __init__(self, data: bytes) -> None:
        self.read_bytes = 0
        self._data = data

    def struct(self, schema: StructSchema | None) -> Struct:
        """Read a struct. A field with the schema ANY becomes (kind, value), so that comparing it covers its type."""
        fields: Struct = {}
        field_id = 0
        while head := self._byte():
            id_step, kind = divmod(head, 16)
            if id_step == 0:  # the long form of an id, with which a field could be repeated
                raise ValueError("order of fields")
            field_id += id_step
            name, field_schema = _field_of(schema, field_id)
            if kind in (BOOL, _FALSE):
                _check_kind(BOOL, field_schema)
                value = kind == BOOL
            else:
                value = self._value(kind, field_schema)
            fields[name] = (kind, value) if field_schema is ANY else value
        return fields

    def _value(self, kind: int, schema: Any) -> Any:
        """Read a value of the kind that its field or its list has announced."""
        _check_kind(kind, schema)
        if kind == _I8:
            return self._byte()
        if kind in _BITS:
            zigzag = self._varint()
            if zigzag >= 1 << _BITS[kind]:
                raise ValueError("a number")
            return (zigzag >> 1) ^ -(zigzag & 1)  # 0, 1, 2, 3, ... stand for 0, -1, 1, -2, ...
        if kind == BINARY:
            length = self._varint()
            start = self.read_bytes
            self.read_bytes += length
            return self._data[start : self.read_bytes]
        if kind == _LIST:
            length, element_kind = divmod(self._byte(), 16)
            if length == _LONG_LIST:
                length = self._varint()
            element_schema = ANY if schema is ANY else schema[0]
            return [self._value(element_kind, element_schema) for _ in range(length)]
        if kind == _STRUCT:
            return self.struct(schema)
        raise ValueError(_FOREIGN)

    def _byte(self) -> int:
        byte = self._data[self.read_bytes]
        self.read_bytes += 1
        return byte

    def _varint(self) -> int:
        number, self.read_bytes = varint_at(self._data, self.read_bytes)
        return number


def _field_of(schema: StructSchema | None, field_id: int) -> tuple[str | int, Any]:
    """Return the name and the schema of a struct's field."""
    if schema is None or field_id > max(schema):
        return field_id, ANY
    return schema.get(field_id, (field_id, FORBIDDEN))


def _check_kind(kind: int, schema: Any) -> None:
    """Raise ValueError unless the schema allows a value of this kind."""
    if schema is ANY:
        return
    if isinstance(schema, dict):
        expected_kind = _STRUCT
    elif isinstance(schema, list):
        expected_kind = _LIST
    else:
        expected_kind = schema
    if kind != expected_kind:
        raise ValueError(_FOREIGN)
