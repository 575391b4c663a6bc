//! Logins that are refused by name.

use std::io::{Read, Write};
use std::net::TcpListener;

use tiderace_engine::Pipeline;

use crate::server::connectors;

fn refusal(url: &str) -> String {
    let sql = format!(
        "CREATE TABLE t (id INT) WITH ('connector' = 'jdbc', 'url' = '{url}', 'table-name' = 't', 'username' = 'u', 'password' = 'p');
         INSERT INTO t VALUES (1);"
    );
    let error = match Pipeline::builder(&sql).connectors(connectors()).start() {
        Ok(pipeline) => pipeline.wait().unwrap_err(),
        Err(mut errors) => errors.0.remove(0),
    };
    format!("{} {}", error.message, error.hint.unwrap_or_default())
}

#[test]
fn the_iam_login_of_amazon_rds_is_refused_by_name() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();

    // Answers the startup message as RDS answers a role with rds_iam.
    std::thread::spawn(move || {
        for mut client in listener.incoming().map(Result::unwrap) {
            let mut length = [0; 4];
            client.read_exact(&mut length).unwrap();
            client.read_exact(&mut vec![0; u32::from_be_bytes(length) as usize - 4]).unwrap();
            let body = b"SFATAL\0C28000\0MPAM authentication failed for user \"u\"\0Fauth.c\0\0";
            client.write_all(&[&b"E"[..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()).unwrap();
        }
    });

    for url in ["aws-wrapper:postgresql://#/d", "postgresql://#/d?wrapperPlugins=iam", "postgresql://#/d?sslmode=disable"] {
        let refusal = refusal(&format!("jdbc:{}", url.replace('#', &address.to_string())));
        assert!(refusal.contains("IAM login is not supported"), "{url}: {refusal}");
    }
}
