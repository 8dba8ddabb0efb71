//! For native tests: an empty container, with the types of `wit/toolbox.wit`.

#[derive(Default)]
pub struct Facts {
    pub user: i64,
    pub group: i64,
    pub groups: Vec<i64>,
    pub addresses: Vec<String>,
    pub uptime: u64,
    pub memory_limit: u64,
    pub memory_used: u64,
    pub programs: Vec<(u32, String)>,
}

pub struct Mount {
    pub path: String,
    pub read_only: bool,
    pub in_memory: bool,
    pub size: u64,
    pub used: u64,
    pub available: u64,
}

#[derive(Clone)]
#[expect(dead_code, reason = "only the node speaks TLS")]
pub struct Tls {
    pub authorities: Option<Vec<u8>>,
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
    pub alpn: Option<String>,
    pub insecure: bool,
}

pub fn own_number() -> u32 {
    1
}

pub fn describe() -> Facts {
    Facts::default()
}

pub fn mounts() -> Vec<Mount> {
    Vec::new()
}

pub fn end(_number: u32, _signal: u8) -> bool {
    false
}
