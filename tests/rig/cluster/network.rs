//! The links between servers. Each server advertises a proxy, which forwards bytes to it. The proxy finds out which
//! server dials it, so that any pair can be cut, held or slowed, in either direction.
//!
//! A server that is down has no proxy, so connections to it are refused.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// What becomes of connections that one server dials to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Bytes pass.
    Pass,
    /// New ones are reset, and so are those that were there.
    Cut,
    /// They stay, and nothing passes: `there` from the dialler, `back` to it. What was said comes when it is over.
    Hold { there: bool, back: bool },
    /// Each piece of bytes waits so long, both ways.
    Slow(Duration),
    /// Bytes pass at this rate and then travel for `latency`, both ways. All paced connections share their sender's
    /// rate and its one queue, as behind a slow uplink.
    Paced { bits_per_second: u64, latency: Duration },
}

/// Size of the pieces in which a paced connection is read, and the number that it may have queued.
const PACED_PIECE_BYTES: usize = 16 * 1024;
const PACED_PIECES_MAX: usize = 256;

/// Of whom: the dialler and the one who is dialled.
type Pair = (usize, usize);

/// All proxies of a cluster, and what holds for them.
#[derive(Default)]
pub struct Net {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    rules: BTreeMap<Pair, Rule>,
    /// Which process is which server.
    processes: BTreeMap<u32, usize>,
    /// Connections that are there.
    open: BTreeMap<u64, Open>,
    next: u64,
    /// How many were let in, by pair.
    let_in: BTreeMap<Pair, u64>,
    /// Time at which the uplink of each server has sent all that is queued.
    busy_until: BTreeMap<usize, Instant>,
    ended: bool,
}

struct Open {
    pair: Option<Pair>,
    ends: [TcpStream; 2],
}

impl Open {
    fn reset(&self) {
        for end in &self.ends {
            let _ = socket2::SockRef::from(end).set_linger(Some(Duration::ZERO));
            let _ = end.shutdown(Shutdown::Both);
        }
    }
}

impl Net {
    pub fn new() -> Arc<Net> {
        Arc::new(Net::default())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A process is this server from now on.
    pub fn runs(&self, process: u32, server: usize) {
        self.lock().processes.insert(process, server);
    }

    /// What holds for connections that one dials to another, from now on.
    pub fn rule(&self, from: usize, to: usize, rule: Rule) {
        let mut state = self.lock();
        state.rules.insert((from, to), rule);
        if rule == Rule::Cut {
            state.open.values().filter(|open| open.pair == Some((from, to))).for_each(Open::reset);
        }
        self.changed.notify_all();
    }

    /// Nothing of what one says reaches the other, whoever dialled; what the other says comes through.
    pub fn mute(&self, from: usize, to: usize) {
        self.rule(from, to, Rule::Hold { there: true, back: false });
        self.rule(to, from, Rule::Hold { there: false, back: true });
    }

    /// All pass again.
    pub fn heal(&self) {
        self.lock().rules.clear();
        self.changed.notify_all();
    }

    /// Connections that were let in from one to another so far.
    pub fn let_in(&self, from: usize, to: usize) -> u64 {
        self.lock().let_in.get(&(from, to)).copied().unwrap_or(0)
    }

    /// Ends all connections: nothing passes any more.
    pub fn end(&self) {
        let mut state = self.lock();
        state.ended = true;
        state.open.values().for_each(Open::reset);
        self.changed.notify_all();
    }

    /// Which server has the other end of a connection: its socket is among the process's.
    fn dialler(&self, local: SocketAddr, remote: SocketAddr) -> Option<usize> {
        let processes = self.lock().processes.clone();
        let socket = format!("socket:[{}]", socket_number(remote, local)?);
        let has = |process: u32| {
            let files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
            files.map(|file| file.path()).any(|file| fs::read_link(file).is_ok_and(|at| at.as_os_str() == &*socket))
        };
        processes.into_iter().find(|(process, _)| has(*process)).map(|(_, server)| server)
    }

    /// Waits until bytes may pass; false when it is over.
    fn may_pass(&self, pair: Option<Pair>, there: bool) -> bool {
        let mut state = self.lock();
        let mut slow_until = None;
        loop {
            let rule = pair.and_then(|pair| state.rules.get(&pair)).copied().unwrap_or(Rule::Pass);
            if state.ended || rule == Rule::Cut {
                return false;
            }
            let left = match rule {
                Rule::Hold { there: true, .. } if there => None,
                Rule::Hold { back: true, .. } if !there => None,
                Rule::Slow(time) => {
                    let until = *slow_until.get_or_insert_with(|| Instant::now() + time);
                    Some(until.saturating_duration_since(Instant::now()))
                }
                _ => Some(Duration::ZERO),
            };
            state = match left {
                Some(Duration::ZERO) => return true,
                None => self.changed.wait(state).unwrap_or_else(PoisonError::into_inner),
                Some(left) => self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0,
            };
        }
    }

    fn carry(self: &Arc<Net>, dialled: TcpStream, server: usize, to: SocketAddr) {
        let addresses = (dialled.local_addr(), dialled.peer_addr());
        let (Ok(local), Ok(remote)) = addresses else { return };
        let pair = self.dialler(local, remote).map(|from| (from, server));
        let is_cut = pair.is_some_and(|pair| self.lock().rules.get(&pair) == Some(&Rule::Cut));
        let target = if is_cut { None } else { TcpStream::connect_timeout(&to, Duration::from_secs(5)).ok() };
        let Some(target) = target else {
            let _ = socket2::SockRef::from(&dialled).set_linger(Some(Duration::ZERO));
            return;
        };
        let _ = (dialled.set_nodelay(true), target.set_nodelay(true));
        let copies =
            [(&dialled, &target), (&dialled, &target)].map(|(a, b)| Some((a.try_clone().ok()?, b.try_clone().ok()?)));
        let [Some((a, b)), Some((c, d))] = copies else { return };
        let number = {
            let mut state = self.lock();
            state.next += 1;
            let number = state.next;
            state.open.insert(number, Open { pair, ends: [a, b] });
            if let Some(pair) = pair {
                *state.let_in.entry(pair).or_default() += 1;
            }
            number
        };
        let net = self.clone();
        let back = thread::spawn(move || net.pump(pair, false, &d, &c));
        self.pump(pair, true, &dialled, &target);
        let _ = back.join();
        self.lock().open.remove(&number);
    }

    /// Queues bytes on their sender's uplink and returns the time of their arrival. `None` if the pair is not paced.
    fn arrival(&self, pair: Option<Pair>, there: bool, bytes: usize) -> Option<Instant> {
        let (pair, mut state) = (pair?, self.lock());
        let Rule::Paced { bits_per_second, latency } = *state.rules.get(&pair)? else { return None };
        let now = Instant::now();
        let busy_until = state.busy_until.entry(if there { pair.0 } else { pair.1 }).or_insert(now);
        *busy_until = now.max(*busy_until) + Duration::from_micros(bytes as u64 * 8_000_000 / bits_per_second);
        Some(*busy_until + latency)
    }

    /// Carries bytes, beginning with `first`, for as long as their pair is paced. Reading does not wait for delivery.
    fn pump_paced(&self, pair: Option<Pair>, there: bool, first: &[u8], mut from: &TcpStream, mut to: &TcpStream) {
        let (queue, queued) = mpsc::sync_channel::<(Option<Instant>, Vec<u8>)>(PACED_PIECES_MAX);
        thread::scope(|scope| {
            scope.spawn(move || {
                for (arrival, piece) in queued {
                    thread::sleep(arrival.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now())));
                    if !self.may_pass(pair, there) || to.write_all(&piece).is_err() {
                        let _ = from.shutdown(Shutdown::Both);
                        return;
                    }
                }
            });
            let mut piece = first.to_vec();
            while !piece.is_empty() {
                let arrival = self.arrival(pair, there, piece.len());
                if queue.send((arrival, piece)).is_err() || arrival.is_none() {
                    break;
                }
                piece = vec![0; PACED_PIECE_BYTES];
                let count = from.read(&mut piece).unwrap_or(0);
                piece.truncate(count);
            }
            drop(queue);
        });
    }

    fn pump(&self, pair: Option<Pair>, there: bool, mut from: &TcpStream, mut to: &TcpStream) {
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let read = from.read(&mut buffer);
            if !self.may_pass(pair, there) {
                break;
            }
            match read {
                Ok(0) => {
                    let _ = to.shutdown(Shutdown::Write);
                    return;
                }
                Ok(count) if self.arrival(pair, there, 0).is_some() => {
                    self.pump_paced(pair, there, &buffer[..count], from, to);
                }
                Ok(count) if to.write_all(&buffer[..count]).is_ok() => {}
                _ => break,
            }
        }
        for end in [from, to] {
            let _ = socket2::SockRef::from(end).set_linger(Some(Duration::ZERO));
            let _ = end.shutdown(Shutdown::Both);
        }
    }
}

/// The number of the socket that is bound to one address and connected to another.
fn socket_number(local: SocketAddr, remote: SocketAddr) -> Option<String> {
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else { return None };
    let shown =
        |address: SocketAddrV4| format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port());
    let (local, remote) = (shown(local), shown(remote));
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_it = fields.get(1) == Some(&local.as_str()) && fields.get(2) == Some(&remote.as_str());
        is_it.then(|| fields.get(9).map(|number| (*number).to_owned())).flatten()
    })
}

/// The proxy of one server. After it is dropped, new connections are refused and existing ones go on.
pub struct LinkProxy(TcpListener);

impl LinkProxy {
    /// Listens at `address`, and forwards connections to the server at `to`.
    pub fn open(net: Arc<Net>, server: usize, address: SocketAddr, to: SocketAddr) -> LinkProxy {
        let listener = TcpListener::bind(address).unwrap();
        let proxy = LinkProxy(listener.try_clone().unwrap());
        thread::spawn(move || {
            while let Ok((dialled, _)) = listener.accept() {
                let net = net.clone();
                thread::spawn(move || net.carry(dialled, server, to));
            }
        });
        proxy
    }
}

impl Drop for LinkProxy {
    fn drop(&mut self) {
        // Wakes the thread that accepts, which then lets go of the socket.
        let _ = rustix::net::shutdown(&self.0, rustix::net::Shutdown::Both);
    }
}
