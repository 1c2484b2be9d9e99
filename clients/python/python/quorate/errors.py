"""The exceptions of the package."""


class QuorateError(Exception):
    """The base of all exceptions of this package."""


class ConfigError(QuorateError, ValueError):
    """The configuration is invalid or contradicts itself."""


class InvalidArgumentError(QuorateError, ValueError):
    """An argument is invalid. Nothing has changed."""


class NotRunningError(QuorateError):
    """The node has not been started, or has been stopped."""


class AlreadyRunningError(QuorateError):
    """`start_node` was called on a running node."""


class NotLeaderError(QuorateError):
    """This node is not the leader. Nothing has changed."""

    leader: str | None = None
    """The id of the leader, if this node knows one."""


class UnavailableError(QuorateError):
    """The request did not take effect, and may be sent again."""


class IndeterminateError(QuorateError):
    """The outcome is unknown: the request may have taken effect, or may still do so."""


class MembershipError(QuorateError):
    """A change of members was refused."""


class UnsupportedError(QuorateError):
    """The protocol does not have this operation."""


class NodeFailedError(QuorateError):
    """The node could not start, or has stopped after a failure."""


class StateMachineError(QuorateError):
    """The state machine raised an exception. A command that raises is committed all the same."""


class ModelError(QuorateError):
    """The cluster has refused a command on a model. Nothing has changed."""

    code: str = "ERR"
    """The first word of the error reply, such as `CONFLICT` or `STALE`."""
