//! IPv4 subnets and address allocation.

use std::collections::HashSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

/// An IPv4 subnet in CIDR notation. The host bits are zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subnet {
    address: Ipv4Addr,
    pub(crate) bits: u8,
}

impl Subnet {
    /// Returns `None` if the prefix is too long or a host bit is set.
    pub fn new(address: Ipv4Addr, bits: u8) -> Option<Self> {
        let subnet = Subnet { address, bits };
        (bits <= 32 && address.to_bits() & !subnet.mask().to_bits() == 0).then_some(subnet)
    }

    pub fn mask(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(u32::MAX.checked_shl(32 - u32::from(self.bits)).unwrap_or(0))
    }

    /// The first address.
    pub fn address(self) -> Ipv4Addr {
        self.address
    }

    pub fn contains(self, address: Ipv4Addr) -> bool {
        address & self.mask() == self.address
    }

    /// Returns true if `other` lies entirely within the subnet.
    pub fn contains_subnet(self, other: Subnet) -> bool {
        other.bits >= self.bits && self.contains(other.address)
    }

    /// Returns the number of usable addresses, which excludes the first and the last.
    fn size(self) -> u32 {
        u32::MAX.checked_shr(self.bits.into()).unwrap_or(0).saturating_sub(1)
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.address, self.bits)
    }
}

impl FromStr for Subnet {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || "expected an IPv4 subnet with room for at least 2 containers, such as 10.77.0.0/16".to_owned();
        let (address, bits) = text.trim().split_once('/').ok_or_else(invalid)?;
        let (address, bits) = (address.parse().ok(), bits.parse().ok());
        let subnet = address.zip(bits).and_then(|(address, bits)| Subnet::new(address, bits));
        let is_usable = |subnet: &Subnet| (1..=30).contains(&subnet.bits) && !subnet.address.is_loopback();
        subnet.filter(is_usable).ok_or_else(invalid)
    }
}

/// A round-robin address allocator. A released address is reused as late as possible.
#[derive(Debug)]
pub(crate) struct AddressPool {
    subnet: Subnet,
    allocated: HashSet<Ipv4Addr>,
    /// The offset at which the next search starts.
    next: u32,
}

impl AddressPool {
    /// Creates an empty pool. Agents on one host start at different offsets, so they rarely collide.
    pub(crate) fn new(subnet: Subnet, start: u32) -> Self {
        AddressPool {
            subnet,
            allocated: HashSet::new(),
            next: start % subnet.size(),
        }
    }

    /// Allocates a free address.
    pub(crate) fn allocate(&mut self) -> Option<Ipv4Addr> {
        let size = self.subnet.size();
        for _ in 0..size {
            let address = Ipv4Addr::from_bits(self.subnet.address.to_bits() + 1 + self.next);
            self.next = (self.next + 1) % size;
            if self.allocated.insert(address) {
                return Some(address);
            }
        }
        None
    }

    /// Marks an address as allocated.
    pub(crate) fn mark_allocated(&mut self, address: Ipv4Addr) {
        self.allocated.insert(address);
    }

    pub(crate) fn release(&mut self, address: Ipv4Addr) {
        self.allocated.remove(&address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().unwrap()
    }

    #[test]
    fn only_subnets_are_accepted() {
        for bad in [
            "",
            "10.0.0.0",
            "10.0.0.1/16",
            "10.0.0.0/31",
            "10.0.0.0/33",
            "::/16",
            "127.0.0.0/8",
            "0.0.0.0/0",
        ] {
            assert!(bad.parse::<Subnet>().unwrap_err().contains("10.77.0.0/16"), "{bad}");
        }
        assert_eq!(subnet("10.77.0.0/16").to_string(), "10.77.0.0/16");
    }

    #[test]
    fn a_subnet_holds_smaller_ones() {
        let all = subnet("10.77.0.0/16");
        assert!(all.contains_subnet(subnet("10.77.5.0/24")) && all.contains_subnet(all));
        assert!(!all.contains_subnet(subnet("10.0.0.0/8")) && !all.contains_subnet(subnet("10.78.0.0/16")));
        assert!(all.contains(Ipv4Addr::new(10, 77, 255, 255)) && !all.contains(Ipv4Addr::new(10, 78, 0, 0)));
    }

    #[test]
    fn every_address_is_given_once_and_again_as_late_as_possible() {
        let mut addresses = AddressPool::new(subnet("10.0.0.0/29"), 4);
        addresses.mark_allocated(Ipv4Addr::new(10, 0, 0, 2));
        let mut allocate = || addresses.allocate().map(|address| address.octets()[3]);
        assert_eq!([allocate(), allocate(), allocate()], [Some(5), Some(6), Some(1)]);
        addresses.release(Ipv4Addr::new(10, 0, 0, 5));
        let mut allocate = || addresses.allocate().map(|address| address.octets()[3]);
        assert_eq!(
            [allocate(), allocate(), allocate(), allocate()],
            [Some(3), Some(4), Some(5), None]
        );
    }
}
