"""A strict decoder for the Thrift compact protocol, which Parquet uses for metadata. Rejects unexpected fields.

A struct is a sequence of fields terminated by a zero byte. Each field starts with a header byte: the high four bits are
the delta from the previous field ID, and the low four bits are the value's type (``kind``). See
doc/specs/thrift-compact-protocol.md in Apache Thrift.

The caller describes the expected data with a schema, which is one of:

- a type, such as I32;
- a list containing the element schema;
- for a struct, a dict of ``id: (name, schema)``. Unlisted IDs are rejected unless they exceed every listed ID, in which
  case they are assumed to come from a newer format version and are decoded as ANY;
- ANY, which accepts every value, or FORBIDDEN, which accepts none.
"""

from __future__ import annotations

from typing import Any

from replicad.log.parsing import varint_at

StructSchema = dict[int, tuple[str, Any]]
#: A decoded struct, keyed by field name or, for fields that are not in the schema, by ID.
Struct = dict[str | int, Any]

# Type codes. A boolean field encodes its value in the type code: BOOL for true and _FALSE for false.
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
FORBIDDEN = 0  # not a valid type code

_BITS = {I16: 16, I32: 32, I64: 64}
_LONG_LIST = 15  # marker in a list header: the actual length follows as a varint
_FOREIGN = "a field that replicad does not write"


class ThriftDecoder:
    """Decodes Thrift values from ``data``. Malformed input raises ValueError, LookupError or RecursionError."""

    def __init__(self, data: bytes) -> None:
        self.read_bytes = 0
        self._data = data

    def struct(self, schema: StructSchema | None) -> Struct:
        """Decode a Thrift struct.

        If a field's schema is ANY, it is returned as (kind, value), so that values of different types compare unequal.
        """
        fields: Struct = {}
        field_id = 0
        while head := self._byte():
            id_step, kind = divmod(head, 16)
            if id_step == 0:  # a long-form ID, which would allow duplicate fields
                raise ValueError("unexpected field order")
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
        """Decode a value whose Thrift type has already been read from a field header or list header."""
        _check_kind(kind, schema)
        if kind == _I8:
            return self._byte()
        if kind in _BITS:
            zigzag = self._varint()
            if zigzag >= 1 << _BITS[kind]:
                raise ValueError("integer out of range")
            return (zigzag >> 1) ^ -(zigzag & 1)  # 0, 1, 2, 3, ... decode to 0, -1, 1, -2, ...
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
    """Return a struct field's name and schema."""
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
