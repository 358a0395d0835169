//! The kernel's notifications about the firewall's tables. Guests are unprotected from a flush until the next load, so
//! polling would be too slow.

use std::io;

use rtnetlink::sys::protocols::NETLINK_NETFILTER;
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, TokioSocket};

use crate::Error;

/// The length of `nlmsghdr`.
const HEADER_LEN: usize = 16;
const TABLE_NAME: &[u8] = b"cardume_firewall";

/// A subscription to the changes of the tables, including our own.
pub struct Changes(TokioSocket);

impl Changes {
    /// Subscribes.
    pub fn open() -> Result<Self, Error> {
        let open = || -> io::Result<Self> {
            let mut socket = TokioSocket::new(NETLINK_NETFILTER)?;
            socket.socket_mut().bind_auto()?;
            socket.socket_mut().add_membership(libc::NFNLGRP_NFTABLES as u32)?;
            Ok(Self(socket))
        };
        open().map_err(Error::Netlink)
    }

    /// Waits until the tables may have changed since the last call. Cancellation loses nothing.
    pub async fn changed(&mut self) {
        // An error means that notifications were lost.
        while self.0.recv_from_full().await.is_ok_and(|(datagram, _)| !concerns_rules(&datagram)) {}
        // One transaction sends many.
        while self.0.socket_ref().recv_from_full().is_ok() {}
    }
}

fn concerns_rules(mut messages: &[u8]) -> bool {
    while let Some(&[l0, l1, l2, l3, t0, t1, ..]) = messages.first_chunk::<HEADER_LEN>() {
        let length = (u32::from_ne_bytes([l0, l1, l2, l3]) as usize).next_multiple_of(4);
        let (message, rest) = messages.split_at(length.clamp(HEADER_LEN, messages.len()));
        // The only sets whose elements can change are those of flows.
        let kind = i32::from(u16::from_ne_bytes([t0, t1]) & 0xff);
        let is_flow = [libc::NFT_MSG_NEWSETELEM, libc::NFT_MSG_DELSETELEM].contains(&kind);
        if !is_flow && message.windows(TABLE_NAME.len()).any(|bytes| bytes == TABLE_NAME) {
            return true;
        }
        messages = rest;
    }
    false
}
