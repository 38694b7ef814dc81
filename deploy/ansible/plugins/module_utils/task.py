"""The parts that all modules share: common options, waiting, and reporting the result."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import fields

from ansible.module_utils.basic import AnsibleModule, env_fallback

from .client import BatonError, Client, Connection, Json
from .spec import secrets, without_secrets

POLL_INTERVAL_S = 0.5

COMMON_OPTIONS: Json = {
    "urls": {"type": "list", "elements": "str", "required": True, "fallback": (env_fallback, ["BATON_URLS"])},
    "token": {"type": "str", "required": True, "no_log": True, "fallback": (env_fallback, ["BATON_TOKEN"])},
    "ca_path": {"type": "path", "fallback": (env_fallback, ["BATON_CA_PATH"])},
    "validate_certs": {"type": "bool", "default": True},
    "request_timeout": {"type": "int", "default": 30},
    "wait": {"type": "bool", "default": True},
    "wait_timeout": {"type": "int", "default": 600},
    "reason": {"type": "str"},
}


class Module(AnsibleModule):
    """Keeps the secrets inside an option out of all output. `no_log` would hide every value of the option."""

    def __init__(self, options: Json) -> None:
        super().__init__(argument_spec=options, supports_check_mode=True)
        self.no_log_values.update(secrets(self.params))

    def log(self, msg: str, log_args: Json | None = None) -> None:
        # The constructor logs the arguments, before their secrets are known.
        super().log(msg if log_args is None else "Invoked")


class Task:
    """One run of a module. `result` is reported even after a failure, so that it shows partial changes."""

    def __init__(self, module: AnsibleModule, result: Json) -> None:
        self.options: Json = module.params
        self.check_mode: bool = module.check_mode
        self.warn: Callable[[str], None] = module.warn
        self.result = result
        connection = Connection(**{field.name: self.options[field.name] for field in fields(Connection)})
        self.client = Client(connection, self.options["reason"], self.warn)
        self._deadline = time.monotonic() + self.options["wait_timeout"]

    def poll(self, path: str, pending: Callable[[Json], str | None]) -> Json:
        """Reads `path` until `pending`, which describes what is unfinished, returns None."""
        while True:
            reply = self.client.get(path)
            unfinished = pending(reply)
            if unfinished is None:
                return reply
            if time.monotonic() > self._deadline:
                raise BatonError(f"after {self.options['wait_timeout']} s, {unfinished}", "E-TIMEOUT")
            time.sleep(POLL_INTERVAL_S)


def run_module(options: Json, reconcile: Callable[[Task], None]) -> None:
    module = Module({**COMMON_OPTIONS, **options})
    result: Json = {"changed": False}
    try:
        reconcile(Task(module, result))
    except BatonError as error:
        module.fail_json(msg=str(error), code=error.code, **without_secrets(result))
    if not module._diff:
        result.pop("diff", None)
    module.exit_json(**without_secrets(result))
