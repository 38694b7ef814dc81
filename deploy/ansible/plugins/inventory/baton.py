"""The inventory plugin baton.cluster.baton."""

from __future__ import annotations

DOCUMENTATION = r"""
name: baton
short_description: List the VMs and nodes of a Baton cluster
description:
  - Reads a configuration file whose name ends with C(baton.yml) or C(baton.yaml). The role C(viewer) is sufficient.
  - Nodes are in the groups C(baton_nodes) and C(baton_nodes_STATE). They have the variables C(baton_name),
    C(baton_state), C(baton_role), C(baton_leader), C(baton_labels) and C(baton_version).
  - VMs are in the groups C(baton_vms), C(baton_vms_STATE), C(baton_on_NODE) and C(baton_tag_TAG). They have the
    variables C(baton_name), C(baton_state), C(baton_node), C(baton_tags), C(baton_vcpus), C(baton_memory_mib) and
    C(baton_addresses).
  - The variable C(baton_type) is V(node) or V(vm). In group names, underscores replace hyphens.
  - C(ansible_host) is a node's management address, or an address that a VM's guest agent reports.
author: The Baton developers
extends_documentation_fragment:
  - baton.cluster.connection
  - ansible.builtin.constructed
options:
  plugin:
    description: The name of this plugin.
    required: true
    choices: [baton.cluster.baton]
  urls:
    env: [{name: BATON_URLS}]
  token:
    env: [{name: BATON_TOKEN}]
  ca_path:
    env: [{name: BATON_CA_PATH}]
  guest_networks:
    description:
      - Subnets from which a VM's C(ansible_host) is chosen, in order of preference.
      - Loopback and link-local addresses are never chosen.
    type: list
    elements: str
    default: [0.0.0.0/0, "::/0"]
  vm_prefix:
    description: A prefix for the inventory names of VMs. A VM whose name is also a node's is skipped.
    type: str
    default: ""
  page_size:
    description: The number of VMs to read in each request, at most 500.
    type: int
    default: 500
"""

EXAMPLES = r"""
# prod.baton.yml, with the token in BATON_TOKEN
plugin: baton.cluster.baton
urls: [https://n1.example.net:7440, https://n2.example.net:7440]
ca_path: /etc/ansible/baton-ca.crt
guest_networks: [10.0.0.0/16]
groups:
  large: baton_type == "vm" and baton_memory_mib >= 16384
keyed_groups:
  - key: baton_labels["fault-domain"]
    prefix: rack
"""

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import fields
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Any
from urllib.parse import urlsplit

from ansible.errors import AnsibleParserError
from ansible.plugins.inventory import BaseInventoryPlugin, Constructable

from ..module_utils.client import BatonError, Client, Connection, Json

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network

VM_FIELDS = "next_page,vms.name,vms.state,vms.node,vms.vcpus,vms.memory_mib,vms.addresses,vms.spec.tags"


class InventoryModule(BaseInventoryPlugin, Constructable):
    NAME = "baton.cluster.baton"

    def verify_file(self, path: str) -> bool:
        return super().verify_file(path) and path.endswith(("baton.yml", "baton.yaml"))

    def parse(self, inventory: Any, loader: Any, path: str, cache: bool = True) -> None:
        super().parse(inventory, loader, path, cache)
        self._read_config_data(path)
        try:
            networks = [ip_network(network) for network in self.get_option("guest_networks")]
            client = Client(Connection(**{field.name: self.get_option(field.name) for field in fields(Connection)}))
            nodes = client.get("/v1/nodes")["nodes"]
            vms = list(client.list("/v1/vms", "vms", page_size=self.get_option("page_size"), fields=VM_FIELDS))
        except (BatonError, ValueError) as error:
            raise AnsibleParserError(f"cannot list the Baton cluster: {error}") from None

        for node in nodes:
            self._add_node(node)
        node_names = {node["name"] for node in nodes}
        for vm in vms:
            host = self.get_option("vm_prefix") + vm["name"]
            # Otherwise, whoever can create a VM could redirect the plays for a node to it.
            if host in node_names:
                self.display.warning(f"skipping the VM {host}, because a node has that name; set `vm_prefix`")
            else:
                self._add_vm(host, vm, networks)

    def _add_node(self, node: Json) -> None:
        facts = {key: node[key] for key in ("name", "state", "role", "leader", "labels", "version")}
        address = urlsplit(f"//{node['address']}").hostname
        self._add_host(node["name"], address, {**facts, "type": "node"}, ["nodes", f"nodes_{node['state']}"])

    def _add_vm(self, host: str, vm: Json, networks: Sequence[Network]) -> None:
        addresses = parse_addresses(vm["addresses"])
        facts = {key: vm[key] for key in ("name", "state", "node", "vcpus", "memory_mib")}
        facts.update(type="vm", tags=vm["spec"]["tags"], addresses=[str(address) for address in addresses])
        groups = ["vms", f"vms_{vm['state']}", *(f"tag_{tag}" for tag in facts["tags"])]
        if vm["node"]:
            groups.append(f"on_{vm['node']}")
        self._add_host(host, choose_address(addresses, networks), facts, groups)

    def _add_host(self, host: str, address: str | None, facts: Json, groups: Iterable[str]) -> None:
        assert self.inventory is not None
        for group in groups:
            self.inventory.add_host(host, self.inventory.add_group("baton_" + re.sub(r"\W", "_", group)))
        variables = {f"baton_{key}": value for key, value in facts.items()}
        if address is not None:
            variables["ansible_host"] = address
        for name, value in variables.items():
            self.inventory.set_variable(host, name, value)
        strict = self.get_option("strict")
        self._set_composite_vars(self.get_option("compose"), variables, host, strict)
        self._add_host_to_composed_groups(self.get_option("groups"), {}, host, strict)
        self._add_host_to_keyed_groups(self.get_option("keyed_groups"), {}, host, strict)


def parse_addresses(reported: Iterable[str]) -> list[Address]:
    """Returns the valid addresses. A guest chooses this text, which must not reach SSH or a template unchecked."""
    addresses = []
    for text in reported:
        with suppress(ValueError):
            # The zone of an IPv6 address can be any text, and has no meaning outside the guest.
            addresses.append(ip_address(text.partition("%")[0]))
    return addresses


def choose_address(addresses: Sequence[Address], networks: Sequence[Network]) -> str | None:
    def is_usable(address: Address) -> bool:
        address = getattr(address, "ipv4_mapped", None) or address
        return not (address.is_loopback or address.is_link_local or address.is_unspecified)

    return next((str(it) for network in networks for it in addresses if it in network and is_usable(it)), None)
