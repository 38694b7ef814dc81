//! Error codes about authentication, authorization and certificates.

use super::ErrorCode;

pub(super) const CODES: &[ErrorCode] = &[
    ErrorCode {
        name: "E-CA",
        meaning: "The certificate authority cannot make this change in its current state.",
        causes: &[
            "The cluster has no certificate authority yet.",
            "The change would remove its only root certificate.",
        ],
        next_steps: &[
            "Check `clusterctl cluster ca show`. Let `cluster init` or a root rotation finish, then retry.",
        ],
        manual: Some("concepts/security.md#certificates"),
    },
    ErrorCode {
        name: "E-DENIED",
        meaning: "The caller is authenticated, but may not make this request.",
        causes: &[
            "The access token's role is too low, or its tags do not cover the VM.",
            "The request names a file on the hosts, which needs the admin role.",
            "A directory or OIDC user is in no group that has a role.",
        ],
        next_steps: &["Ask an administrator for a suitable token (`clusterctl token create`)."],
        manual: Some("concepts/security.md#access-control"),
    },
    ErrorCode {
        name: "E-JOINTOKEN",
        meaning: "The cluster rejected a join token.",
        causes: &[
            "The token has expired, was revoked, has been used, or was created for another node name.",
        ],
        next_steps: &[
            "Run `clusterctl node add NAME` again with the name in the new node's configuration, and use the new \
             token.",
        ],
        manual: Some("how-to/maintenance.md#add-a-node"),
    },
    ErrorCode {
        name: "E-PROVIDER",
        meaning: "The directory or the OIDC provider cannot be used.",
        causes: &[
            "No server answers, or its certificate is not trusted.",
            "The stored bind password or client secret is wrong, or was lost in a restore on new hosts.",
        ],
        next_steps: &[
            "Sign in as a local user, or use `sudo clusterctl` on a node.",
            "Check `clusterctl auth show` and `clusterctl auth directory check`, and correct the settings.",
        ],
        manual: Some("how-to/access.md#get-back-in"),
    },
    ErrorCode {
        name: "E-ROTATION",
        meaning: "A rotation of the root CA is still in progress.",
        causes: &[
            "An earlier `cluster ca rotate --root` has not finished, for example because a node is down.",
        ],
        next_steps: &[
            "`clusterctl cluster ca show` lists the nodes with old certificates. Start or remove them, and wait \
             until only one root is listed.",
        ],
        manual: Some("concepts/security.md#certificates"),
    },
    ErrorCode {
        name: "E-SHOWN",
        meaning: "The request has already succeeded, and its secret cannot be shown again.",
        causes: &[
            "`token create` or `node add` was repeated with the same `--request-id`. The cluster stores only a \
             hash of the secret.",
        ],
        next_steps: &[
            "If the secret is lost, revoke that token, and create another with a new request ID.",
        ],
        manual: None,
    },
    ErrorCode {
        name: "E-SIGNIN",
        meaning: "The sign-in was refused.",
        causes: &[
            "The user name or the password is wrong, or the account is disabled.",
            "The one-time code is missing, wrong or already used, or the device's clock is wrong.",
        ],
        next_steps: &[
            "Try again, with the next one-time code or a recovery code.",
            "An admin finds the attempt in `clusterctl audit`, and can reset a local user with `clusterctl user set`.",
        ],
        manual: Some("how-to/access.md#get-back-in"),
    },
    ErrorCode {
        name: "E-THROTTLED",
        meaning: "There were too many failed sign-ins for this account or from this address.",
        causes: &[
            "The account had 10 failures within 15 minutes, possibly by someone else.",
            "The address had 10 failures within a minute. Behind a proxy that is not in `trusted_proxies`, all users share one address.",
        ],
        next_steps: &[
            "Wait for the time that the message gives. An admin can unlock a local user with `clusterctl user set NAME --unlock`.",
        ],
        manual: Some("concepts/security.md#failed-sign-ins"),
    },
    ErrorCode {
        name: "E-TOKEN",
        meaning: "The access token is missing or not valid.",
        causes: &[
            "No token was given for a network connection, or it was copied incompletely.",
            "The token has expired or was revoked, its creator has lost access, or the cluster was restored from a backup.",
            "The session of `clusterctl login` has expired or was ended. Run that command again.",
        ],
        next_steps: &[
            "On a node, run `sudo clusterctl token create USER --role ROLE`. Then repeat `clusterctl context \
             add`.",
        ],
        manual: Some("concepts/security.md#authentication"),
    },
    ErrorCode {
        name: "E-TRUST",
        meaning: "The server's certificate does not belong to the cluster that issued the access token. The \
                  token was not sent.",
        causes: &[
            "The address belongs to another cluster, or the connection is intercepted.",
            "The root CA was rotated after the token was created.",
            "`clusterctl login` does not know the cluster's root, or was given another one.",
            "The certificate has expired, or a clock is wrong.",
        ],
        next_steps: &[
            "Check the address and both clocks. Compare the root in `clusterctl context show` with `clusterctl \
             cluster ca show` on a node.",
            "After a root rotation, create a new token, or run `clusterctl login --ca-sha256 HEX` with the new root.",
        ],
        manual: Some("concepts/security.md#certificates"),
    },
];
