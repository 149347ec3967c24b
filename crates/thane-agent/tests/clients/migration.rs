//! Migration from real Consul.

mod copy;
mod guide;

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{http, wait_for};

/// Consul's management token.
const MANAGEMENT: &str = "b1f0c6de-52a7-4c0e-9d31-7e44a8f2c905";

/// The settings that every Consul agent of these tests has. Without them, it would look for updates
/// online, and elect a leader slowly.
fn consul_settings(host: &str) -> Value {
    json!({
        "bind_addr": host,
        "client_addr": host,
        "disable_update_check": true,
        "performance": { "raft_multiplier": 1 },
    })
}

fn merged(mut settings: Value, more: &Value) -> Value {
    settings
        .as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    settings
}

/// A client of Consul's API, as Consul or Thane serves it.
#[derive(Debug, Clone)]
struct Api {
    address: String,
    token: String,
}

impl Api {
    fn new(address: String, token: &str) -> Self {
        Self {
            address,
            token: token.to_owned(),
        }
    }

    fn with_token(&self, token: &str) -> Self {
        Self::new(self.address.clone(), token)
    }

    /// Returns the status and the body. The status is 0 if the server does not respond.
    fn send(&self, method: &str, path: &str, body: &[u8]) -> (u16, Vec<u8>) {
        let request = format!("{method} /v1/{path}");
        let token = format!("X-Consul-Token: {}\r\n", self.token);
        http::connect(&self.address, Duration::from_secs(30))
            .and_then(|stream| http::exchange(stream, &self.address, &request, &token, body))
            .unwrap_or_default()
    }

    fn status(&self, method: &str, path: &str) -> u16 {
        self.send(method, path, b"").0
    }

    /// Sends a request that must succeed, and returns its JSON.
    fn ok(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> Value {
        let (status, body) = self.send(method, path, body.as_ref());
        assert_eq!(
            status,
            200,
            "{method} {path} at {}: {}",
            self.address,
            String::from_utf8_lossy(&body)
        );
        serde_json::from_slice(&body).unwrap_or_default()
    }

    fn put(&self, path: &str, body: &Value) -> Value {
        self.ok("PUT", path, body.to_string())
    }

    fn get(&self, path: &str) -> Value {
        self.ok("GET", path, "")
    }

    fn value(&self, key: &str) -> Option<String> {
        let (status, body) = self.send("GET", &format!("kv/{key}?raw"), b"");
        (status != 404).then(|| String::from_utf8(body).unwrap())
    }

    /// Every key with its flags and its value.
    fn keys(&self) -> Vec<[Value; 3]> {
        let pairs = self.get("kv/?recurse");
        pairs
            .as_array()
            .unwrap()
            .iter()
            .map(|pair| ["Key", "Flags", "Value"].map(|field| pair[field].clone()))
            .collect()
    }

    fn wait_for_leader(&self) {
        wait_for("a leader", || match self.send("DELETE", "kv/none", b"") {
            (200, _) => Ok(()),
            (status, body) => Err(format!("{status} {}", String::from_utf8_lossy(&body))),
        });
    }

    /// Waits until Consul has left its legacy ACL mode, in which every server starts.
    fn wait_for_acls(&self) {
        self.wait_for_leader();
        wait_for("ACLs", || {
            if self.status("GET", "acl/policies") == 200 {
                Ok(())
            } else {
                Err(String::new())
            }
        });
    }

    fn create_policy(&self, name: &str, rules: &str) -> Value {
        self.put("acl/policy", &json!({ "Name": name, "Rules": rules }))
    }

    /// Creates a token, and returns its secret and its accessor ID.
    fn create_token(&self, token: &Value) -> (String, String) {
        let created = self.put("acl/token", token);
        ["SecretID", "AccessorID"]
            .map(|field| created[field].as_str().unwrap().to_owned())
            .into()
    }

    fn register_database(&self, port: u16) {
        let service = json!({ "ID": "db-1", "Service": "db", "Port": port, "Tags": ["primary"], "Meta": { "engine": "postgres" } });
        let definition = json!({ "TCP": "db.example.com:5432", "Interval": "30s" });
        let checks = json!([
            { "CheckID": "sql", "Name": "SQL", "ServiceID": "db-1", "Status": "passing", "Output": "fine", "Definition": definition },
            { "CheckID": "ping", "Name": "Ping", "Status": "warning" },
        ]);
        let node = json!({ "Node": "hosted db", "Address": "db.example.com", "NodeMeta": { "provider": "aws" } });
        self.put(
            "catalog/register",
            &merged(node, &json!({ "Service": service, "Checks": checks })),
        );
    }

    /// The fields of the database that a client can rely on.
    fn database(&self) -> Vec<Value> {
        let found = self.get("health/service/db");
        let mut checks = found[0]["Checks"].as_array().cloned().unwrap_or_default();
        checks.sort_by_key(|check| check["CheckID"].to_string());
        let own = [
            "/Node/Node",
            "/Node/Address",
            "/Node/Meta",
            "/Service/ID",
            "/Service/Port",
            "/Service/Tags",
            "/Service/Meta",
        ];
        let of_check = [
            "/CheckID",
            "/Name",
            "/Status",
            "/Output",
            "/ServiceID",
            "/Definition/TCP",
        ];
        let checks = checks
            .iter()
            .flat_map(|check| of_check.map(|field| check.pointer(field)));
        own.map(|field| found[0].pointer(field))
            .into_iter()
            .chain(checks)
            .map(|value| value.cloned().unwrap_or_default())
            .collect()
    }
}
