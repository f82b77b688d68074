//! The connections of the cluster bus.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::membership::LinkId;

pub enum Packet {
    Bytes(Arc<[u8]>),
    End,
}

/// One end of a connection.
pub struct End {
    pub machine: usize,
    /// `None` once its process has closed it or has ended.
    pub link: Option<LinkId>,
    /// The packets for this end, each with the moment of its arrival.
    pub arriving: VecDeque<(i64, Packet)>,
}

/// The first end has opened the connection.
pub struct Connection {
    pub ends: [End; 2],
    /// When the next attempt to connect arrives; `None` once one has succeeded.
    pub attempt: Option<i64>,
}

#[derive(Default)]
pub struct Network(pub Vec<Connection>);

impl Network {
    pub fn find(&mut self, machine: usize, link: LinkId) -> Option<(&mut Connection, usize)> {
        let side = usize::from(matches!(link, LinkId::Inbound(_)));
        let is_it = |it: &&mut Connection| {
            (it.ends[side].machine, it.ends[side].link) == (machine, Some(link))
        };
        Some((self.0.iter_mut().find(is_it)?, side))
    }

    pub fn end_process(&mut self, machine: usize, has_power: bool, now: i64) {
        for connection in &mut self.0 {
            for side in
                (0..2).filter(|side| connection.ends[*side].machine == machine).collect::<Vec<_>>()
            {
                let was_open = connection.ends[side].link.take().is_some();
                let arriving = &mut connection.ends[1 - side].arriving;
                match has_power {
                    true => arriving.extend(was_open.then_some((now, Packet::End))),
                    false => arriving.clear(),
                }
            }
        }
    }
}

pub fn host(machine: usize) -> String {
    format!("10.0.0.{}", machine + 1)
}

pub fn machine_at(host: &str) -> usize {
    host.strip_prefix("10.0.0.").unwrap().parse::<usize>().unwrap() - 1
}
