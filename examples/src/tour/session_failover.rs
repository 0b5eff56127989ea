//! A client's session moves to another node when its node dies, and a request that the client
//! repeats takes effect once.

use quorate_tokio::{ClusterNetworkManager, Error, SessionId, Turn};

use crate::nodes::{Done, Nodes};

/// Puts something into the cart of a client. `number` counts the requests of the client, which
/// repeats one with the same number when no answer came.
async fn add(
    manager: &ClusterNetworkManager,
    cart: SessionId,
    number: u64,
    what: &str,
) -> Result<String, Error> {
    let mut session = manager.sessions().resume(cart).await?;
    if let Turn::Done(reply) = session.turn(number) {
        return Ok(String::from_utf8_lossy(&reply).into_owned());
    }
    let mut items = String::from_utf8_lossy(session.state()).into_owned();
    items = format!("{items}{what} ");
    let reply = format!("{} in your cart", items.trim_end());
    // When this returns, two nodes have it.
    session.save(number, &items, &reply).await?;
    Ok(reply)
}

pub(crate) async fn show(mut nodes: Nodes) -> Done {
    let cart = nodes.all[0].sessions().open().await?.id();
    println!("  at n1: {}", add(&nodes.all[0], cart, 1, "book").await?);
    let lost = add(&nodes.all[0], cart, 2, "lamp").await?;
    let first = nodes.all[0].me().node;
    nodes.stop(first).await;
    println!("  {first} stops, and its last answer is lost. The client asks another node again:");
    let repeated = add(&nodes.all[0], cart, 2, "lamp").await?;
    println!("  at {}: {repeated}", nodes.all[0].me().node);
    assert_eq!(repeated, lost, "there is one lamp in the cart");
    Ok(())
}
