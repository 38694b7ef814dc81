# The metadata of the Ansible collection baton.cluster.
namespace: baton
name: cluster
version: 0.4.0
description: Manage the VMs and nodes of a Baton cluster
readme: README.md
authors: [The Baton developers]
license: [Apache-2.0, MIT]
tags: [cloud, kvm, virtualization]
build_ignore: [.gitignore, pyproject.toml, "*/__pycache__"]
