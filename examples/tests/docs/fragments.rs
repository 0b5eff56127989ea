//! The Rust blocks of `docs/`, one module for each page. They are compiled and never run.

#![allow(unused, unnameable_test_items, clippy::unwrap_used, clippy::todo)]

use std::net::SocketAddr;
use std::time::Duration;

use quorate_tokio::*;

type Outcome = Result<(), Box<dyn std::error::Error>>;

mod deployment {
    use tokio::signal::unix::{SignalKind, signal};

    use super::*;

    async fn stop(manager: ClusterNetworkManager) -> Outcome {
        signal(SignalKind::terminate())?.recv().await;
        let drained = manager.drain(Duration::from_secs(60)).await;
        manager.shutdown().await;
        Ok(())
    }
}

mod discovery {
    use super::*;

    async fn start(listen: SocketAddr) -> Outcome {
        let discovery = Discovery {
            seeds: vec!["db-headless:7000".parse()?],
            ..Discovery::default()
        };
        let manager = ClusterNetworkManager::builder(listen)
            .discover(discovery)
            .build()
            .await?;
        manager.start().await?;
        Ok(())
    }

    async fn connect(identity: Identity) -> Outcome {
        let client =
            Client::connect_by_name(&identity, ["db-headless:7000"], TransportConfig::LAN).await?;
        Ok(())
    }
}

mod failover {
    use super::*;

    async fn serve(held: &HeldRole) {}
    async fn stop_serving() {}

    async fn hold(manager: ClusterNetworkManager) -> Outcome {
        let role = manager.role("orders/primary");
        loop {
            let held = role.acquired().await?;
            tokio::select! {
                () = serve(&held) => {}
                () = held.lost() => {}
            }
        }
    }

    async fn hold_exclusively(role: RoleHandle) -> Outcome {
        loop {
            let held = role.stand_by().await?;
            tokio::select! {
                () = serve(&held) => {}
                () = held.lost() => {}
            }
            stop_serving().await;
            let is_revoked = role.state().is_some_and(|it| it.epoch != held.epoch());
            if held.deadline().is_some() || is_revoked {
                let _has_moved = held.release().await;
            }
        }
    }

    async fn restart(manager: ClusterNetworkManager) -> Outcome {
        let plan = manager.rolling_restart(Restart::default()).await?;
        Ok(())
    }
}

mod messages {
    use super::*;

    async fn request(manager: ClusterNetworkManager) -> Outcome {
        let reply = manager
            .request(
                NodeId(2),
                b"how many?",
                MessagePriority::Normal,
                Duration::from_secs(1),
            )
            .await?;

        let messages = manager.messages();
        while let Some(message) = messages.next().await {
            match message.reply {
                Some(reply) => _ = reply.send(b"five"),
                None => println!("{} says {:?}", message.from, message.payload),
            }
        }
        Ok(())
    }

    async fn copy(mut outgoing: OutgoingStream, mut file: &[u8]) -> Outcome {
        tokio::io::copy(&mut file, &mut outgoing).await?;
        outgoing.finish().await?;
        Ok(())
    }

    async fn tunnel(
        incoming: IncomingStream,
        outgoing: OutgoingStream,
        mut socket: tokio::net::TcpStream,
    ) -> Outcome {
        let mut both = tokio::io::join(incoming, outgoing);
        tokio::io::copy_bidirectional(&mut socket, &mut both).await?;
        Ok(())
    }
}

mod recording {
    fn replay() {
        use quorate_tokio::replay_file;

        let file = std::path::Path::new("recordings/n1-000003.recording");
        let replayed = replay_file(file, |now, event, actions, node| {
            let status = node.view().status();
            println!(
                "{now} {event:?} -> {} actions, {:?} in term {}",
                actions.len(),
                status.role,
                status.term
            );
        });
        match replayed {
            Ok(replayed) => println!("{} steps; {:?}", replayed.steps, replayed.tail),
            Err(error) => println!("{error}"),
        }
    }
}

mod routing {
    use super::*;

    async fn route(manager: ClusterNetworkManager, sql: &str, payload: &[u8]) -> Outcome {
        let target = manager
            .route_query("select * from orders where id = 7", MessagePriority::Normal)
            .await?;

        let primary = RoleName::new("primary")?;
        manager
            .serve_tables(Some(&primary), &["orders", "customers", "log_*"])
            .await?;
        manager.serve_tables(None, &["countries"]).await?;

        let reply = manager
            .request_to(&Request::read("orders"), payload)
            .await?;

        let target = manager.pick(&manager.request_for(sql))?;
        target.finish(RequestOutcome::Done);

        let weights = Weights {
            latency: 60,
            locality: 0,
            ..Weights::default()
        };
        manager
            .set_cluster_routing_strategy(Strategy::Adaptive(weights))
            .await?;
        Ok(())
    }
}

mod sessions {
    use super::*;

    struct ClientRequest {
        number: u64,
    }

    fn handle(state: &[u8], request: &ClientRequest) -> (Vec<u8>, Vec<u8>) {
        todo!()
    }

    fn again_from(next: u64) -> Vec<u8> {
        todo!()
    }

    fn refuse() -> Vec<u8> {
        todo!()
    }

    async fn serve(
        manager: ClusterNetworkManager,
        id: Option<SessionId>,
        request: ClientRequest,
    ) -> Outcome {
        let sessions = manager.sessions();
        let mut session = match id {
            Some(id) => sessions.resume(id).await?,
            None => sessions.open().await?,
        };
        let reply = match session.turn(request.number) {
            Turn::New => {
                let (state, reply) = handle(session.state(), &request);
                session.save(request.number, state, &reply).await?;
                reply
            }
            Turn::Done(reply) => reply.to_vec(),
            Turn::Early { next } => again_from(next),
            Turn::Forgotten => refuse(),
        };

        manager
            .sessions()
            .hand_over(|left| {
                println!("{} sessions, copied in {:?}", left.sessions, left.copied_in)
            })
            .await?;
        Ok(())
    }
}

mod state {
    use serde::{Deserialize, Serialize};

    use super::{ClusterNetworkManager, Outcome, Replicated, SocketAddr};

    type Schema = Vec<String>;
    type DdlError = String;

    #[derive(Serialize, Deserialize)]
    enum Ddl {
        Create(String),
    }

    async fn replicate(
        manager: ClusterNetworkManager,
        table: String,
        name: String,
        addresses: Vec<SocketAddr>,
    ) -> Outcome {
        use std::collections::BTreeMap;

        use quorate_tokio::{Entry, StateMachine};
        use serde::{Deserialize, Serialize};

        #[derive(Default, Serialize, Deserialize)]
        struct Catalog {
            tables: BTreeMap<String, Schema>,
        }

        impl StateMachine for Catalog {
            type Command = Ddl;
            type Reply = Result<u64, DdlError>;
            fn apply(&mut self, entry: Entry<Ddl>) -> Self::Reply {
                todo!()
            }
        }

        let catalog = manager.replicated::<Catalog>("catalog").await?;
        catalog.apply(Ddl::Create(table)).await??;
        let tables = catalog.read(|it| it.tables.len()).await?;

        catalog.answer(|catalog: &Catalog, name: String| catalog.tables.get(&name).cloned());

        let table = String::new();
        use std::path::Path;

        use quorate_tokio::{Client, Identity};

        let client = Client::connect(
            &Identity::load(Path::new("certs/client-billing"))?,
            addresses,
        )
        .await?;
        let catalog = client.replicated::<Catalog>("catalog")?;
        catalog.apply(Ddl::Create(table)).await??;
        let schema: Option<Schema> = catalog.ask(name).await?;

        use quorate_sim::host_state::Simulated;
        use quorate_tokio::seed::Random;

        impl Simulated for Catalog {
            fn command(random: &mut Random) -> Ddl {
                todo!()
            }
            fn check(&self) -> Result<(), String> {
                todo!()
            }
        }

        #[test]
        fn catalog_survives_anything() {
            quorate_sim::host_state::run("leader-crash", Catalog::default).unwrap();
            quorate_sim::host_state::soak(0..1000, Catalog::default).unwrap();
        }
        Ok(())
    }
}

mod transactions {
    use super::*;

    async fn pay(manager: ClusterNetworkManager) -> Outcome {
        use quorate_tokio::{NodeId, TransactionOutcome};

        match manager
            .transact([(NodeId(1), "alice -5"), (NodeId(2), "bob +5")])
            .await?
        {
            TransactionOutcome::Committed => println!("paid"),
            TransactionOutcome::Aborted { why } => println!("not paid: {why}"),
        }
        Ok(())
    }

    async fn take_part(address: SocketAddr) -> Outcome {
        struct Accounts {}

        impl Participant for Accounts {
            async fn prepare(&self, id: TransactionId, operations: Vec<Payload>) -> Vote {
                todo!()
            }
            async fn commit(&self, id: TransactionId) -> Result<(), String> {
                todo!()
            }
            async fn abort(&self, id: TransactionId) -> Result<(), String> {
                todo!()
            }
            async fn in_doubt(&self) -> Vec<TransactionId> {
                todo!()
            }
        }

        let accounts = Accounts {};
        let manager = ClusterNetworkManager::builder(address)
            .participant(accounts)
            .build()
            .await?;
        Ok(())
    }
}

mod wal {
    use super::*;

    async fn rebuild(listen: SocketAddr, directory: &std::path::Path) -> Outcome {
        ClusterNetworkManager::builder(listen)
            .home(directory)
            .rebuild()
            .await?;
        Ok(())
    }
}
