//! A guest principal that sets weights while the administrator grants and revokes its permissions.

use proffer_master_core::{Caller, Input};
use proffer_proto::access::call::Body;
use proffer_proto::access::{AddPrincipal, Call, ChangeGrants, Grant, Grants, NewToken, RemovePrincipal, Right};
use proffer_proto::v1::{WeightInfo, master};

use super::*;

const GUEST: &str = "guest";

impl World {
    /// Makes a call that races with a change of its permissions.
    pub(super) fn guest_calls(&mut self, leader: usize) -> Step {
        let request = self.request();
        let is_known = !self.process(leader).core.registry().principals.is_empty();
        let name = GUEST.to_owned();
        let body = match self.rng.range(0, 3) {
            _ if !is_known => {
                let token = NewToken {
                    id: request.0.to_be_bytes().into(),
                    sha256: vec![7; 32],
                    valid_ms: None,
                };
                Body::Add(AddPrincipal {
                    name,
                    grants: grants(),
                    token,
                })
            }
            0 => Body::Remove(RemovePrincipal { name }),
            drawn => Body::Change(ChangeGrants {
                name,
                add: (drawn == 1).then(grants),
                remove: (drawn != 1).then(grants),
            }),
        };
        let (caller, call) = (Caller::Administrator, Box::new(Call { body: Some(body) }));
        self.process(leader).input(Input::Access { request, caller, call });

        let request = self.request();
        let (applied, _) = self.process(leader).applied();
        self.grants.called(request, applied);
        let weight = WeightInfo {
            role: Some(GUEST.to_owned()),
            weight: self.rng.range(2, 100) as f64,
        };
        let call = Box::new(master::Call {
            r#type: Some(master::call::Type::UpdateWeights.into()),
            update_weights: Some(master::call::UpdateWeights {
                weight_infos: vec![weight],
            }),
            ..master::Call::default()
        });
        let caller = Caller::Principal(GUEST.into());
        self.process(leader).input(Input::Operator { request, caller, call });
        self.drive(leader)
    }
}

fn grants() -> Grants {
    let manage = Grant {
        right: Right::Manage.into(),
        roles: vec!["all".to_owned()],
    };
    Grants {
        rights: vec![manage],
        ..Grants::default()
    }
}
