"""Policies, access keys, and the identity of the caller."""

from __future__ import annotations

import datetime as dt
import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from .connection import Call, Connection, Method
from .credentials import Credentials
from .dev_server import run_command
from .errors import InvalidRequest, NotFound, warn
from .notebook import Card, Listing
from .times import EPOCH, from_millis
from .wire import access as wire

_SERVICE = "/granary.v1.Access/"
_WHO_AM_I = Method(_SERVICE + "WhoAmI", wire.WhoAmIResponse)
_PUT = Method(_SERVICE + "PutPolicy", wire.PutPolicyResponse)
_DELETE = Method(_SERVICE + "DeletePolicy", wire.DeletePolicyResponse, is_repeatable=False)
_GRANT = Method(_SERVICE + "Grant", wire.GrantResponse)
_REVOKE = Method(_SERVICE + "Revoke", wire.GrantResponse, is_repeatable=False)
_LIST = Method(_SERVICE + "ListPolicies", wire.ListPoliciesResponse)
_EXPLAIN = Method(_SERVICE + "Explain", wire.ExplainResponse)
_LIST_KEYS = Method(_SERVICE + "ListAccessKeys", wire.ListAccessKeysResponse)
_REVOKE_KEY = Method(_SERVICE + "RevokeAccessKey", wire.RevokeAccessKeyResponse)
_EXPIRE_KEY = Method(_SERVICE + "ExpireAccessKey", wire.ExpireAccessKeyResponse)


class Access:
    """The calls of `store.access`, which are those of the command `granary access`.

    `create_key`, `translate_iam` and `schema` call no server. They run the program of the wheel `granary-server`.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def whoami(self) -> Identity:
        """Returns who the server takes you for. Needs no permission."""
        found = self._connection.run(Call(_WHO_AM_I, wire.WhoAmIRequest(), lambda response: response))
        return Identity(found.principal, list(found.roles), found.administrator)

    def grant(self, who: str, role: str, groups: str | Sequence[str], *, allow_unknown: bool = False) -> list[str]:
        """Gives a ready-made role, and returns the names of its policies: `grant("alice", "reader", "users")`.

        Args:
            who: A principal, the id of one of its keys, or `role:NAME`.
            role: `reader`, `writer` or `owner`.
            groups: Names of feature groups, in which `*` stands for any text.
            allow_unknown: Accepts a principal without a key, and feature groups that do not exist yet.

        Raises:
            NotFound: For an unknown principal or feature group.
        """
        request = wire.GrantRequest(grantee=who, role=role, feature_groups=_texts(groups), allow_unknown=allow_unknown)
        return list(self._connection.run(Call(_GRANT, request, lambda response: response.policies)))

    def revoke(self, who: str, role: str, groups: str | Sequence[str]) -> None:
        """Takes back what `grant` has given with the same arguments.

        Raises:
            NotFound: If there is no such grant.
        """
        request = wire.GrantRequest(grantee=who, role=role, feature_groups=_texts(groups))
        self._connection.run(Call(_REVOKE, request, lambda _: None))

    def put_policy(self, name: str, text: str, *, allow_unknown: bool = False, dry_run: bool = False) -> None:
        """Validates a policy, and creates or replaces it.

        Args:
            text: Statements in Cedar.
            allow_unknown: Accepts names of feature groups and features that do not exist yet.
            dry_run: Only validates the policy.

        Raises:
            InvalidRequest: If the text does not fit the schema, or a statement can never apply.
        """
        request = wire.PutPolicyRequest(name=name, text=text, allow_unknown=allow_unknown, dry_run=dry_run)
        for message in self._connection.run(Call(_PUT, request, lambda response: response.warnings)):
            warn(message)

    def policies(self) -> list[Policy]:
        """Returns all policies, sorted by name."""
        found = (Policy(it.name, it.text, it.updated_by, from_millis(it.updated_at_ms)) for it in self._list().policies)
        return Listing(found, "name", "updated_at", "updated_by", "text")

    def policy(self, name: str) -> Policy:
        """Returns one policy.

        Raises:
            NotFound: With the names of the policies that exist.
        """
        by_name = {policy.name: policy for policy in self.policies()}
        if name not in by_name:
            raise NotFound(f"there is no policy {name!r}; policies that exist: {', '.join(by_name) or 'none'}")
        return by_name[name]

    def is_enforced(self) -> bool:
        """Returns whether the server denies what no statement permits, which it does if it demands credentials."""
        return self._list().enforced

    def _list(self) -> wire.ListPoliciesResponse:
        call: Call[wire.ListPoliciesResponse] = Call(_LIST, wire.ListPoliciesRequest(), lambda response: response)
        return self._connection.run(call)

    def delete_policy(self, name: str) -> None:
        """Deletes a policy.

        Raises:
            NotFound: If there is no such policy.
        """
        self._connection.run(Call(_DELETE, wire.DeletePolicyRequest(name=name), lambda _: None))

    def explain(
        self, principal: str, action: str, resource: str = "", *, roles: str | Sequence[str] = (), source_ip: str = ""
    ) -> Decision:
        """Says whether a principal may do something, and why: `explain("alice", "GetRecord", "users")`.

        Args:
            principal: A principal, or the id of one of its keys.
            action: An action, or one of `Sql`, `Load`, `Merge`, `Revert`, `Optimize` and `Vacuum`.
            resource: A feature group, a feature service or an ARN. Empty for an action on the cluster.
            roles: The roles in the principal's token. The server knows the roles of access keys.
            source_ip: The address that the request would come from. Needed if a statement reads it.

        Raises:
            InvalidRequest: For an unknown action, or if the answer depends on the key or on a missing address.
        """
        request = wire.ExplainRequest(principal=principal, action=action, resource=resource, source_ip=source_ip)
        request.roles.extend(_texts(roles))
        found = self._connection.run(Call(_EXPLAIN, request, lambda response: response))
        hidden = {feature.name: feature.statement_id for feature in found.hidden_features}
        unwritable = {feature.name: feature.statement_id for feature in found.unwritable_features}
        roles = list(found.roles)
        return Decision(found.allowed, found.reason, found.statement_id, found.statement, roles, hidden, unwritable)

    def create_key(
        self,
        principal: str,
        file: str | os.PathLike[str],
        *,
        roles: str | Sequence[str] = (),
        expires: dt.datetime | dt.timedelta | None = None,
    ) -> Credentials:
        """Adds an access key to the file of `auth.access_keys` on this machine, and returns the key for `connect`.

        Args:
            expires: As in `expire_key`.
        """
        flags = [f"--role={role}" for role in _texts(roles)]
        if expires is not None:
            flags.append(f"--expires={from_millis(_expiry_millis(expires)):%Y-%m-%dT%H:%M:%S.%fZ}")
        key = run_command("access create-key", f"--file={os.fspath(file)}", *flags, "--", principal)
        return Credentials(access_key_id=key["id"], secret_access_key=key["secret"])

    def keys(self) -> list[AccessKey]:
        """Returns the access keys in the router's key file, without their secrets, sorted by principal and id."""
        found = self._connection.run(Call(_LIST_KEYS, wire.ListAccessKeysRequest(), lambda response: response.keys))
        return Listing(map(_access_key, found), "id", "principal", "roles", "state", "expires_at", "last_used_at")

    def revoke_key(self, key_id: str) -> None:
        """Ends an access key for ever, in all processes, with its open streams and running jobs.

        Raises:
            NotFound: If the key file has no such key.
        """
        self._connection.run(Call(_REVOKE_KEY, wire.RevokeAccessKeyRequest(id=key_id), lambda _: None))

    def expire_key(self, key_id: str, expires: dt.datetime | dt.timedelta | None) -> None:
        """Sets or removes the time at which an access key ends.

        Args:
            expires: A datetime with a time zone, a timedelta for so long from now, or None for never.

        Raises:
            NotFound: If the key file has no such key.
            InvalidRequest: If the key was revoked, or if the key file ends the key earlier.
        """
        at_ms = 0 if expires is None else _expiry_millis(expires)
        request = wire.ExpireAccessKeyRequest(id=key_id, expires_at_ms=at_ms)
        self._connection.run(Call(_EXPIRE_KEY, request, lambda _: None))

    def translate_iam(
        self,
        document: str | Mapping[str, Any],
        *,
        role: str | None = None,
        principal: str | None = None,
        everyone: bool = False,
        skip_unknown_actions: bool = False,
    ) -> str:
        """Translates a policy document of AWS IAM to Cedar, for `put_policy`. Warns of what it leaves out.

        Args:
            role: Whom the document applies to. Give exactly one of `role`, `principal` and `everyone`.
            skip_unknown_actions: Leaves out actions that Granary does not have, instead of refusing the document.

        Raises:
            InvalidRequest: For a document that cannot be translated.
        """
        flags = [f"--{name}={value}" for name, value in (("role", role), ("principal", principal)) if value is not None]
        flags += ["--everyone"] * everyone + ["--skip-unknown-actions"] * skip_unknown_actions
        text = document if isinstance(document, str) else json.dumps(document)
        result = run_command("access import", "-", *flags, text=text)
        for note in result["notes"]:
            warn(note)
        return str(result["cedar"])

    def schema(self) -> str:
        """Returns the Cedar schema that policies must fit."""
        return str(run_command("access schema")["schema"])


def _texts(texts: str | Sequence[str]) -> Sequence[str]:
    return [texts] if isinstance(texts, str) else texts


def _expiry_millis(expires: dt.datetime | dt.timedelta) -> int:
    if isinstance(expires, dt.timedelta):
        expires = dt.datetime.now(dt.timezone.utc) + expires
    if not isinstance(expires, dt.datetime) or expires.tzinfo is None:
        raise InvalidRequest(f"expires is a datetime with a time zone, or a timedelta from now, got {expires!r}")
    # In a request, 0 means never.
    return max(1, (expires - EPOCH) // dt.timedelta(milliseconds=1))


def _access_key(key: wire.AccessKeyDescription) -> AccessKey:
    times = (from_millis(ms) if ms else None for ms in (key.expires_at_ms, key.revoked_at_ms, key.last_used_at_ms))
    return AccessKey(key.id, key.principal, list(key.roles), key.state, *times)


@dataclass(frozen=True)
class AccessKey:
    """An access key, without its secret. Times are in UTC, and None means never.

    Attributes:
        id: What `revoke_key` and `expire_key` take.
        principal: Who has the key.
        roles: The roles that the key gives.
        state: `active`, `expired` or `revoked`.
        expires_at: The earlier of the expiry in the key file and that from `expire_key`.
        revoked_at: When the key was revoked.
        last_used_at: When any process has last accepted the key.
    """

    id: str
    principal: str
    roles: list[str]
    state: str
    expires_at: dt.datetime | None
    revoked_at: dt.datetime | None
    last_used_at: dt.datetime | None


@dataclass(frozen=True)
class Identity(Card):
    """Who the server takes a caller for.

    Attributes:
        principal: Empty for an anonymous caller.
        roles: The roles of the principal.
        is_administrator: Whether the caller may do everything, whatever the policies say.
    """

    principal: str
    roles: list[str]
    is_administrator: bool


@dataclass(frozen=True)
class Policy:
    """A named text with Cedar statements.

    Attributes:
        text: As it was put.
        updated_by: The principal; empty without authentication.
        updated_at: In UTC.
    """

    name: str
    text: str
    updated_by: str
    updated_at: dt.datetime


@dataclass(frozen=True)
class Decision(Card):
    """Whether a principal may do something. In a condition, a decision is true only if the request is allowed.

    Attributes:
        allowed: The answer.
        reason: For people.
        statement_id: The statement that decides, as `policy/id`; empty if no statement applies.
        statement: The text of that statement.
        roles: The roles that the principal was judged with.
        hidden_features: For each feature that an allowed read would not return, the id of the statement that hides it.
        unwritable_features: The same for each feature that an allowed write may not change.
    """

    allowed: bool
    reason: str
    statement_id: str
    statement: str
    roles: list[str]
    hidden_features: dict[str, str]
    unwritable_features: dict[str, str]

    def __bool__(self) -> bool:
        return self.allowed
