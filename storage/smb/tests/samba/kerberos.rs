//! Sign-ins to an Active Directory domain.

use std::time::Duration;

use futures::future::join_all;
use session_store::StoreError;
use smb_store::{SmbConfig, SmbSecret};
use test_servers::samba::{Domain, PASSWORD, USER};

use crate::fence::check_takeover;
use crate::support::*;

#[test]
#[ignore = "provisioning a domain takes too long for every run"]
fn a_domain_account_signs_in() {
    isolated(Domain::missing(), async || {
        let mut domain = Domain::start();
        a_keytab_and_a_password_can_take_over(&domain).await;
        wrong_names_are_explained(&domain).await;
        an_expired_ticket_ends_its_session_and_is_replaced(&mut domain).await;
        clock_skew_is_named(&mut domain).await;
        concurrent_sign_ins_make_one_bad_attempt(&domain).await;
    });
}

fn keytab_config(domain: &Domain) -> SmbConfig {
    SmbConfig {
        host: Domain::HOST.into(),
        port: 445,
        share: "vms".into(),
        directory: String::new(),
        encrypts: Some(false),
        kdcs: Vec::new(),
        source: None,
        user: String::new(),
        secret: SmbSecret::Keytab(std::fs::read(domain.keytab()).unwrap()),
    }
}

fn password_config(domain: &Domain, user: &str, password: &str) -> SmbConfig {
    SmbConfig {
        user: user.into(),
        secret: SmbSecret::Password(password.into()),
        ..keytab_config(domain)
    }
}

async fn a_keytab_and_a_password_can_take_over(domain: &Domain) {
    let encrypted = SmbConfig {
        encrypts: Some(true),
        kdcs: vec!["127.0.0.1:89".into(), Domain::HOST.into()],
        ..keytab_config(domain)
    };
    let successors = [
        keytab_config(domain),
        encrypted,
        password_config(domain, &format!("{}\\{USER}", Domain::NAME), PASSWORD),
        password_config(domain, &format!("{USER}@{}", Domain::REALM), PASSWORD),
    ];
    for (index, config) in successors.into_iter().enumerate() {
        let old = connect_with(keytab_config(domain)).await.unwrap();
        let new = connect_with(config).await.unwrap();
        check_takeover(&*old, &*new, &format!("{index}.raw")).await;
    }
}

async fn wrong_names_are_explained(domain: &Domain) {
    let attempt = |change: fn(&mut SmbConfig)| {
        let mut config = keytab_config(domain);
        change(&mut config);
        connect_with(config)
    };
    let result = attempt(|it| it.host = "127.0.0.1".into()).await;
    assert_fails!(result, Invalid, "not the address");
    let result = attempt(|it| it.host = "localhost".into()).await;
    assert_fails!(result, Unavailable, "no service `cifs/localhost`");
    let result = attempt(|it| it.kdcs = vec!["127.0.0.1:89".into()]).await;
    assert_fails!(result, Unavailable, "cannot reach the Kerberos server");
    domain.tool(&["user", "disable", USER]);
    assert_fails!(attempt(|_| ()).await, Rejected, "disabled");
    domain.tool(&["user", "enable", USER]);
    domain.tool(&[
        "user",
        "rename",
        USER,
        "--samaccountname=x",
        "--upn=x@baton.test",
    ]);
    assert_fails!(attempt(|_| ()).await, Rejected, "user is unknown");
    domain.tool(&["user", "rename", "x", &format!("--samaccountname={USER}")]);
}

async fn an_expired_ticket_ends_its_session_and_is_replaced(domain: &mut Domain) {
    domain.set_ticket_lifetime(Duration::from_secs(10));
    let storage = smb_store::open(keytab_config(domain)).unwrap();
    let file = new_locked(&*storage.connect().await.unwrap(), DISK).await;
    let expiry = async {
        let mut pace = tokio::time::interval(Duration::from_millis(100));
        loop {
            pace.tick().await;
            if let Err(error) = file.write(0, block(1)).await {
                return error;
            }
        }
    };
    let error = tokio::time::timeout(Duration::from_secs(60), expiry).await;
    assert!(matches!(error, Ok(StoreError::Lost(_))), "{error:?}");
    let session = storage.connect().await.unwrap();
    session.evict(DISK).await.unwrap();
    let file = lock_when_free(&*session, DISK, 1).await;
    file.write(0, block(2)).await.unwrap();
}

async fn clock_skew_is_named(domain: &mut Domain) {
    domain.set_clock_skew(Duration::from_secs(900));
    let result = connect_with(keytab_config(domain)).await;
    assert_fails!(result, Unavailable, "clock skew");
    domain.set_clock_skew(Duration::ZERO);
}

async fn concurrent_sign_ins_make_one_bad_attempt(domain: &Domain) {
    domain.set_lockout_threshold(3);
    let outdated = SmbConfig {
        kdcs: vec![Domain::HOST.into(), "127.0.0.1".into()],
        ..keytab_config(domain)
    };
    // A domain does not count attempts with the two previous passwords.
    for password in ["Test-only-2", "Test-only-3", "Test-only-4"] {
        domain.set_password(password);
    }
    let wrong = password_config(domain, USER, "wrong");
    for (config, phrase, count) in [(&outdated, "outdated", 1), (&wrong, "is wrong", 2)] {
        let storage = smb_store::open(config.clone()).unwrap();
        for result in join_all((0..8).map(|_| storage.connect())).await {
            assert_fails!(result, Rejected, phrase);
        }
        assert_fails!(storage.tidy().await, Rejected, phrase);
        assert_eq!(domain.bad_attempts(), count);
    }
    assert_fails!(connect_with(outdated).await, Rejected, "");
    let result = connect_with(keytab_config(domain)).await;
    assert_fails!(result, Rejected, "locked");
}
