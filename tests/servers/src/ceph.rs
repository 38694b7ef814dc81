//! A Ceph cluster with one monitor and one OSD.
