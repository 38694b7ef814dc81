//! Samba as a file server, or as an Active Directory domain controller.
