"""Adds the accounts that directory.rs describes. One process is much faster than a call of samba-tool for each."""

import sys

from samba.auth import system_session
from samba.param import LoadParm
from samba.samdb import SamDB


def populate(config: str, password: str) -> None:
    parameters = LoadParm()
    parameters.load(config)
    database = SamDB(session_info=system_session(), lp=parameters)
    domain = database.domain_dn()
    for user in ["reader", "ann", "bob", "carl"]:
        database.newuser(user, password)
    database.newuser("dora(ext)", password)
    groups = {
        "Platform": ["ann"],
        "Baton Admins": ["Platform"],
        "Shop": ["bob", "dora(ext)"],
    }
    for group, members in groups.items():
        database.newgroup(group)
        database.add_remove_group_members(group, members)
    database.modify_ldif(
        f"dn: CN=ann,CN=Users,{domain}\nchangetype: modify\n"
        "replace: userPrincipalName\nuserPrincipalName: ann.lee@example.test\n\n"
        f"dn: {domain}\nchangetype: modify\nreplace: lockoutThreshold\nlockoutThreshold: 100\n"
    )


populate(sys.argv[1], sys.argv[2])
