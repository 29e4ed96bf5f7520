//! Stands in for a DNS name of the cluster, and for kube-proxy.

use std::{net::SocketAddr, sync::Arc};

use anyhow::Result;
use reqwest::Client;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

pub(super) struct Backend {
    pub(super) address: String,
    /// The URL that must succeed before the backend gets a connection.
    pub(super) probe: Option<String>,
}

/// Forwards each connection to the first backend that is ready. Dropping it closes all connections.
pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    _accepting: JoinSet<()>,
}

impl Proxy {
    pub(super) async fn start(ip: &str, backends: Vec<Backend>, prober: Client) -> Result<Self> {
        let listener = TcpListener::bind((ip, 0)).await?;
        let address = listener.local_addr()?;
        let backends = Arc::<[Backend]>::from(backends);
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(forward(client, Arc::clone(&backends), prober.clone()));
            }
        });
        Ok(Self {
            address,
            _accepting: accepting,
        })
    }
}

async fn forward(mut client: TcpStream, backends: Arc<[Backend]>, prober: Client) -> Result<()> {
    for backend in backends.iter() {
        if let Some(url) = &backend.probe
            && probe(&prober, url).await.is_err()
        {
            continue;
        }
        let mut server = TcpStream::connect(&backend.address).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        copy_bidirectional(&mut client, &mut server).await?;
        break;
    }
    Ok(())
}

pub(super) async fn probe(prober: &Client, url: &str) -> Result<()> {
    let answer = prober.get(url).send().await?;
    let status = answer.status();
    anyhow::ensure!(status.is_success(), "{url}: {}", answer.text().await?);
    Ok(())
}
