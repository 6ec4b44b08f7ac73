//! A stand-in for the API of Kubernetes. It works with `kubectl --server URL`, and with controllers that a test plays.
//!
//! Follows "API concepts" and the API reference in the documents of Kubernetes: `resourceVersion` and `uid` are preconditions of an update,
//! an update without `uid` creates a Lease that is gone, and a pod that is deleted first gets the time to end.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use crate::http::{Request, Response, serve};

const LEASES: &str = "coordination.k8s.io/v1";
const RIGHTS: &str = "rbac.authorization.k8s.io/v1";

/// The kinds of objects: their place, and the version and kind of the objects sent there. A slash begins a part of an object.
const KINDS: [(&str, &str, &str, &str); 10] = [
    ("v1", "nodes", "v1", "Node"),
    ("v1", "pods", "v1", "Pod"),
    ("v1", "pods/eviction", "policy/v1", "Eviction"),
    ("v1", "serviceaccounts", "v1", "ServiceAccount"),
    ("apps/v1", "deployments", "apps/v1", "Deployment"),
    ("apps/v1", "deployments/scale", "autoscaling/v1", "Scale"),
    (
        "policy/v1",
        "poddisruptionbudgets",
        "policy/v1",
        "PodDisruptionBudget",
    ),
    (LEASES, "leases", LEASES, "Lease"),
    (RIGHTS, "roles", RIGHTS, "Role"),
    (RIGHTS, "rolebindings", RIGHTS, "RoleBinding"),
];

/// The time of every event.
const TIME: &str = "2026-01-01T00:00:00Z";

/// A fault of the next request that writes.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The request is refused with this status.
    Refused(u16),
    /// The request takes effect, but is answered with this status.
    Done(u16),
    /// The request is refused with 429, and this `Retry-After`.
    Overloaded(u64),
}

#[derive(Default)]
struct State {
    /// The objects, by their paths.
    objects: BTreeMap<String, Value>,
    /// The version of the last write to any object.
    version: u64,
    faults: VecDeque<Fault>,
}

#[derive(Clone)]
pub struct Api {
    pub url: String,
    state: Arc<Mutex<State>>,
}

impl Api {
    #[must_use]
    pub fn start() -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let shared = Arc::clone(&state);
        let url = serve(move |request| {
            let mut state = shared.lock().expect("no panic");
            match state.is_allowed(request) {
                true => state.answer(request),
                false => refuse(403, "Forbidden"),
            }
        });
        Self { url, state }
    }

    /// Makes the next write fail in this way.
    ///
    /// # Panics
    /// An earlier request has panicked.
    pub fn fail(&self, fault: Fault) {
        self.state.lock().expect("no panic").faults.push_back(fault);
    }

    /// Answers a request from a client that may do everything.
    ///
    /// # Panics
    /// An earlier request has panicked.
    pub fn ask(&self, method: &str, path: &str, body: &Value) -> Value {
        let request = Request {
            method: method.to_owned(),
            path: path.to_owned(),
            query: String::new(),
            headers: BTreeMap::new(),
            body: body.to_string().into_bytes(),
        };
        let response = self.state.lock().expect("no panic").answer(&request);
        serde_json::from_str(&response.body).expect("JSON")
    }
}

fn answer(status: u16, body: &Value) -> Response {
    Response {
        status,
        headers: vec![("content-type", "application/json".to_owned())],
        body: body.to_string(),
    }
}

fn refuse(status: u16, reason: &str) -> Response {
    let body = json!({
        "kind": "Status", "apiVersion": "v1", "status": "Failure",
        "message": format!("the stand-in says {reason}"), "reason": reason, "code": status,
    });
    answer(status, &body)
}

impl State {
    /// `kubectl` may do everything, and a pod only what the Roles allow. Without any Role, everything is allowed.
    fn is_allowed(&self, request: &Request) -> bool {
        let is_role = |object: &&Value| object["kind"] == "Role";
        let mut roles = self.objects.values().filter(is_role).peekable();
        let agent = request.headers.get("user-agent");
        if roles.peek().is_none() || agent.is_some_and(|agent| agent.starts_with("kubectl")) {
            return true;
        }
        let verb = match request.method.as_str() {
            "GET" => "get",
            "POST" => "create",
            "PUT" => "update",
            _ => return false,
        };
        // /apis/GROUP/VERSION/namespaces/NAMESPACE/KIND/NAME
        let mut parts = request.path.split('/').skip(2);
        let (group, kind, name) = (parts.next(), parts.nth(3), parts.next());
        let has = |list: &Value, wanted: Option<&str>| {
            let list = list.as_array().into_iter().flatten();
            list.filter_map(Value::as_str).any(|it| Some(it) == wanted)
        };
        let mut rules = roles.flat_map(|role| role["rules"].as_array().into_iter().flatten());
        rules.any(|rule| {
            has(&rule["verbs"], Some(verb))
                && has(&rule["apiGroups"], group)
                && has(&rule["resources"], kind)
                && (rule["resourceNames"].is_null() || has(&rule["resourceNames"], name))
        })
    }

    fn answer(&mut self, request: &Request) -> Response {
        if request.method == "GET" {
            // A watch ends at once, so `kubectl` lists the objects again.
            if request.query.contains("watch=true") {
                return Response {
                    status: 200,
                    ..Response::default()
                };
            }
            let is_old = request.query.contains("resourceVersion");
            assert!(!is_old || !request.path.contains("/leases/"), "an old read");
            let found = discover(&request.path).or_else(|| self.read(request));
            return found.map_or_else(|| refuse(404, "NotFound"), |found| answer(200, &found));
        }
        let fault = self.faults.pop_front();
        if let Some(Fault::Refused(status)) = fault {
            return refuse(status, "Refused");
        }
        if let Some(Fault::Overloaded(seconds)) = fault {
            let mut answer = refuse(429, "TooManyRequests");
            answer.headers.push(("retry-after", seconds.to_string()));
            return answer;
        }
        let done = self.write(request);
        match fault {
            Some(Fault::Done(status)) => refuse(status, "Timeout"),
            _ => done,
        }
    }

    /// Reads one object, or all objects of a kind.
    fn read(&self, request: &Request) -> Option<Value> {
        let accepted = request.headers.get("accept");
        let is_table = accepted.is_some_and(|accepted| accepted.contains("as=Table"));
        if let Some(object) = self.objects.get(&request.path) {
            return Some(match is_table {
                true => table(&[object]),
                false => object.clone(),
            });
        }
        let (_, name) = request.path.rsplit_once('/')?;
        let (version, _, _, kind) = KINDS.iter().find(|it| it.1 == name)?;
        let place = request.path.strip_suffix(name)?;
        // Such as `fieldSelector=spec.nodeName%3Dmachine-1`.
        let mut query = request.query.split('&');
        let selector = query.find_map(|it| it.strip_prefix("fieldSelector=")?.split_once("%3D"));
        let is_selected = |object: &Value| {
            selector.is_none_or(|(field, value)| {
                let field = format!("/{}", field.replace('.', "/"));
                object.pointer(&field).is_some_and(|it| it == value)
            })
        };
        let all = self.objects.iter().filter(|(path, object)| {
            path.starts_with(place) && path.rsplit('/').nth(1) == Some(name) && is_selected(object)
        });
        let items: Vec<&Value> = all.map(|(_, object)| object).collect();
        let kind = format!("{kind}List");
        Some(match is_table {
            true => table(&items),
            false => json!({ "apiVersion": version, "kind": kind, "metadata": {}, "items": items }),
        })
    }

    fn write(&mut self, request: &Request) -> Response {
        let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
        let method = request.method.as_str();
        let (mut path, part) = match request.path.rsplit_once('/') {
            Some((object, part @ ("eviction" | "scale"))) => (object.to_owned(), part),
            _ => (request.path.clone(), ""),
        };
        match method {
            "DELETE" => return self.delete(&path, &body),
            "POST" if part == "eviction" => return self.delete(&path, &body["deleteOptions"]),
            "POST" => path = format!("{path}/{}", body["metadata"]["name"].as_str().unwrap_or("")),
            _ => {}
        }
        let places: Vec<&str> = path.rsplit('/').collect();
        let (plural, namespace) = match places[..] {
            [_, plural, namespace, "namespaces", ..] => (plural, Some(namespace)),
            [_, plural, ..] => (plural, None),
            _ => ("", None),
        };
        let Some((group, _, _, kind)) = KINDS.iter().find(|it| it.1 == plural) else {
            return refuse(404, "NotFound");
        };
        let found = self.objects.get(&path);
        let differs = |field: &str| {
            let given = body["metadata"][field].as_str().unwrap_or_default();
            !given.is_empty() && found.is_none_or(|found| found["metadata"][field] != given)
        };
        match (method, found) {
            ("POST", Some(_)) => return refuse(409, "AlreadyExists"),
            ("PATCH", None) => return refuse(404, "NotFound"),
            ("PUT", None) if differs("uid") => return refuse(409, "Conflict"),
            (_, Some(_)) if differs("uid") || differs("resourceVersion") => {
                return refuse(409, "Conflict");
            }
            _ => {}
        }
        let mut object = found
            .filter(|_| method == "PATCH")
            .cloned()
            .unwrap_or_default();
        merge(&mut object, body);
        let number = |name: &str| object["spec"][name].as_i64().unwrap_or(1);
        if number("leaseDurationSeconds") <= 0 || i32::try_from(number("leaseTransitions")).is_err()
        {
            return refuse(422, "Invalid");
        }
        self.version += 1;
        let version = self.version.to_string();
        let uid = found.map(|found| found["metadata"]["uid"].clone());
        let status = if uid.is_some() { 200 } else { 201 };
        let metadata = json!({
            "namespace": namespace,
            "uid": uid.unwrap_or_else(|| format!("uid-{version}").into()),
            "resourceVersion": version,
            "creationTimestamp": TIME,
            "managedFields": [{ "manager": format!("test {version}") }],
        });
        merge(&mut object["metadata"], metadata);
        (object["apiVersion"], object["kind"]) = ((*group).into(), (*kind).into());
        self.objects.insert(path, object.clone());
        // The number of replicas has the same place in a scale as in the object.
        if part == "scale" {
            (object["apiVersion"], object["kind"]) = ("autoscaling/v1".into(), "Scale".into());
        }
        answer(status, &object)
    }

    /// A pod stays until its machine reports its end, by a deletion without a grace period.
    fn delete(&mut self, path: &str, options: &Value) -> Response {
        let Some(found) = self.objects.get_mut(path) else {
            return refuse(404, "NotFound");
        };
        let time = &found["spec"]["terminationGracePeriodSeconds"];
        if !time.is_null() && options["gracePeriodSeconds"] != 0 {
            found["metadata"]["deletionTimestamp"] = TIME.into();
        } else {
            self.objects.remove(path);
        }
        let done = json!({ "kind": "Status", "apiVersion": "v1", "status": "Success" });
        answer(200, &done)
    }
}

/// A JSON merge patch, as in RFC 7396. A strategic merge patch does the same if there is no list.
fn merge(target: &mut Value, patch: Value) {
    let Value::Object(patch) = patch else {
        *target = patch;
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (name, value) in patch {
        match value {
            Value::Null => drop(target.as_object_mut().and_then(|it| it.remove(&name))),
            value => merge(&mut target[name], value),
        }
    }
}

/// Lists the kinds of objects, which is the first request of `kubectl`.
fn discover(path: &str) -> Option<Value> {
    let groups = || {
        let mut versions: Vec<&str> = KINDS.iter().map(|it| it.0).collect();
        versions.dedup();
        let groups = versions.into_iter().filter_map(|version| {
            let (name, number) = version.split_once('/')?;
            let version = json!({ "groupVersion": version, "version": number });
            Some(json!({ "name": name, "versions": [version], "preferredVersion": version }))
        });
        groups.collect::<Vec<_>>()
    };
    let path = path.strip_prefix("/api")?;
    Some(match path {
        "" => json!({ "kind": "APIVersions", "versions": ["v1"] }),
        "s" => json!({ "kind": "APIGroupList", "apiVersion": "v1", "groups": groups() }),
        _ => {
            let (_, asked) = path.split_once('/')?;
            let kinds = KINDS.iter().filter(|(version, ..)| *version == asked);
            let resources = kinds.map(|(_, name, version, kind)| {
                let (group, version) = version.split_once('/').unwrap_or(("", version));
                json!({
                    "name": name, "singularName": kind.to_lowercase(), "namespaced": *name != "nodes",
                    "group": group, "version": version, "kind": kind,
                    "verbs": ["create", "delete", "get", "list", "patch", "update"],
                })
            });
            let resources: Vec<Value> = resources.collect();
            if resources.is_empty() {
                return None;
            }
            json!({ "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": asked, "resources": resources })
        }
    })
}

/// The columns that `kubectl get` prints.
fn table(objects: &[&Value]) -> Value {
    let column = |name| json!({ "name": name, "type": "string", "format": "", "description": "", "priority": 0 });
    let row = |object: &&Value| {
        json!({
            "cells": [object["metadata"]["name"], object["spec"]["holderIdentity"], "1s"],
            "object": { "kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": object["metadata"] },
        })
    };
    json!({
        "kind": "Table", "apiVersion": "meta.k8s.io/v1", "metadata": {},
        "columnDefinitions": [column("Name"), column("Holder"), column("Age")],
        "rows": objects.iter().map(row).collect::<Vec<_>>(),
    })
}
