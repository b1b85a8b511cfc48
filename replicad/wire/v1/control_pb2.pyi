from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class PromoteRequest(_message.Message):
    __slots__ = ("timeout_ms", "accept_data_loss")
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_DATA_LOSS_FIELD_NUMBER: _ClassVar[int]
    timeout_ms: int
    accept_data_loss: bool
    def __init__(self, timeout_ms: _Optional[int] = ..., accept_data_loss: bool = ...) -> None: ...

class PromoteResponse(_message.Message):
    __slots__ = ("node", "epoch", "size")
    NODE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    node: str
    epoch: int
    size: int
    def __init__(self, node: _Optional[str] = ..., epoch: _Optional[int] = ..., size: _Optional[int] = ...) -> None: ...

class SwitchoverRequest(_message.Message):
    __slots__ = ("to", "timeout_ms")
    TO_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    to: str
    timeout_ms: int
    def __init__(self, to: _Optional[str] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class SwitchoverResponse(_message.Message):
    __slots__ = ("master",)
    MASTER_FIELD_NUMBER: _ClassVar[int]
    master: str
    def __init__(self, master: _Optional[str] = ...) -> None: ...
