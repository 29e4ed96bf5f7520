//! A load balancer in front of the two instances.

use std::time::Duration;

use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

/// Passes connections to the instances in turns, and prefers one that is ready.
pub(super) async fn run(
    listener: TcpListener,
    client: reqwest::Client,
    mut addresses: [String; 2],
) {
    while let Ok((mut caller, _)) = listener.accept().await {
        addresses.reverse();
        let (client, [first, second]) = (client.clone(), addresses.clone());
        tokio::spawn(async move {
            let address = if is_ready(&client, &first).await {
                first
            } else {
                second
            };
            let mut instance = TcpStream::connect(address).await?;
            copy_bidirectional(&mut caller, &mut instance).await
        });
    }
}

pub(super) async fn is_ready(client: &reqwest::Client, address: &str) -> bool {
    let request = client.get(format!("http://{address}/readyz"));
    let answer = request.timeout(Duration::from_secs(2)).send().await;
    answer.is_ok_and(|answer| answer.status().is_success())
}
