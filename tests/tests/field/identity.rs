//! VM identity, server-side defaults and recovery.
