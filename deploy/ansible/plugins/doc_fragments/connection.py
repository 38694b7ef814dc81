"""Documents the options that the collection's plugins share."""


class ModuleDocFragment:
    DOCUMENTATION = r"""
options:
  urls:
    description:
      - The URLs of one or more nodes, such as V(https://n1.example.net:7440).
      - If a node is unreachable or has no quorum, the next one is used.
      - Defaults to the comma-separated list in E(BATON_URLS).
    type: list
    elements: str
    required: true
  token:
    description:
      - An access token from C(clusterctl token create).
      - Defaults to E(BATON_TOKEN).
    type: str
    required: true
  ca_path:
    description:
      - A PEM file with the cluster's root certificate.
      - Defaults to E(BATON_CA_PATH), and then to the system's certificate store.
    type: path
  validate_certs:
    description: Verify the certificates of the nodes. Without verification, the token can be intercepted.
    type: bool
    default: true
  request_timeout:
    description: How long to wait for one node's response, in seconds.
    type: int
    default: 30
"""

    MODULE = r"""
options:
  wait:
    description: Wait until the requested state is reached.
    type: bool
    default: true
  wait_timeout:
    description: How long to wait, in seconds. After the timeout the task fails, but the cluster continues the work.
    type: int
    default: 600
  reason:
    description: The reason for the change, for the audit log and events.
    type: str
attributes:
  check_mode:
    description: Predicts changes without making them.
    support: full
  diff_mode:
    description: Shows the state before and after the change.
    support: full
"""
