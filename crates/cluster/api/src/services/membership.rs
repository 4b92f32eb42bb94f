//! Cluster membership and certificates.

use super::context::{Context, invalid, parsed, role};
use super::mutation::change_requests;
use crate::request_size::check_json_field;
use crate::v1::membership_service_server::MembershipService;
use crate::{hosts, v1};
use tonic::{Request, Response, Status};
use twinsite_controller::OperatorAction;
use twinsite_model::spec::{self, NodeSpec};
use twinsite_model::{NodeId, Role};

change_requests!(
    ImportServerCertificateRequest,
    PutNodeRequest,
    RenewServerCertificatesRequest,
    RetireNodeRequest,
    WithdrawCertificateRequest
);

pub(super) struct Service(pub(super) Context);

#[tonic::async_trait]
impl MembershipService for Service {
    async fn list_members(
        &self,
        request: Request<v1::ListMembersRequest>,
    ) -> Result<Response<v1::ListMembersResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        // Only the leader knows every column. Without a leader, the node answers from its own view.
        if let Err(error) = self.0.backend.require_leader()
            && error.leader.is_some()
        {
            return Err(error.into());
        }

        let health = self.0.backend.health().await;
        Ok(Response::new(v1::ListMembersResponse {
            members: health.members,
            term: health.term,
            next_id: self.0.backend.next_node_id().0,
        }))
    }

    async fn check_hosts(
        &self,
        request: Request<v1::CheckHostsRequest>,
    ) -> Result<Response<v1::CheckHostsResponse>, Status> {
        let v1::CheckHostsRequest {
            test_notifications,
            measure_timing,
            spec_json,
            ..
        } = request.get_ref();
        let only_reads = !test_notifications && !measure_timing;
        self.0.caller(&request, role(Role::Operator, only_reads))?;

        let mut wanted = None;
        if !spec_json.is_empty() {
            self.0.may_try_spec(&request)?;
            check_json_field("spec_json", spec_json)?;
            wanted = Some(
                spec::stored_from_json(spec_json.as_bytes())
                    .map_err(|error| invalid("spec_json", error))?,
            );
        }

        let hosts = self
            .0
            .backend
            .check_hosts(request.into_inner(), wanted)
            .await;
        let state = self.0.backend.local_state();
        let spec = state.spec.clone();
        let (encryption, unencrypted) = spec.as_ref().map_or_else(Default::default, |spec| {
            hosts::encryption::assess(spec, state.format, &state.stranded, &hosts)
        });
        let (differences, open_ports, notes) = spec.map_or_else(Default::default, |spec| {
            (
                hosts::differences(&spec, &hosts),
                crate::open_ports::lines(&spec, &hosts),
                crate::profiles::notes(&spec, &hosts),
            )
        });

        let profiles = crate::profiles::assess(&hosts);
        Ok(Response::new(v1::CheckHostsResponse {
            hosts,
            differences,
            profiles,
            open_ports,
            encryption: encryption.into(),
            unencrypted,
            notes,
        }))
    }

    async fn put_node(
        &self,
        request: Request<v1::PutNodeRequest>,
    ) -> Result<Response<v1::PutNodeResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Admin)?;
        check_json_field("node_json", &request.node_json)?;
        let node: NodeSpec = serde_json::from_str(&request.node_json)
            .map_err(|error| invalid("node_json", error))?;
        let revision = self
            .0
            .backend
            .change(&caller, given, OperatorAction::PutNode(node))
            .await?;
        Ok(Response::new(v1::PutNodeResponse {
            revision: revision.0,
        }))
    }

    async fn retire_node(
        &self,
        request: Request<v1::RetireNodeRequest>,
    ) -> Result<Response<v1::RetireNodeResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Admin)?;
        let node = NodeId(request.node);
        let (revision, done) = self.0.backend.retire_node(&caller, given, node).await?;
        Ok(Response::new(v1::RetireNodeResponse {
            revision: revision.0,
            done,
        }))
    }

    async fn transfer_leadership(
        &self,
        request: Request<v1::TransferLeadershipRequest>,
    ) -> Result<Response<v1::TransferLeadershipResponse>, Status> {
        let v1::TransferLeadershipRequest { node, dry_run } = *request.get_ref();
        let caller = self.0.caller(&request, role(Role::Operator, dry_run))?;
        self.0
            .backend
            .transfer_leadership(&caller, NodeId(node), dry_run)
            .await?;
        Ok(Response::new(v1::TransferLeadershipResponse {}))
    }

    async fn list_certificates(
        &self,
        request: Request<v1::ListCertificatesRequest>,
    ) -> Result<Response<v1::ListCertificatesResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        Ok(Response::new(self.0.backend.certificates().await?))
    }

    async fn list_exclusions(
        &self,
        request: Request<v1::ListExclusionsRequest>,
    ) -> Result<Response<v1::ListExclusionsResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        Ok(Response::new(self.0.backend.exclusions()))
    }

    async fn withdraw_certificate(
        &self,
        request: Request<v1::WithdrawCertificateRequest>,
    ) -> Result<Response<v1::WithdrawCertificateResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Admin)?;
        let serial = parsed("serial", &request.serial)?;
        let revision = self
            .0
            .backend
            .withdraw_certificate(&caller, given, serial, request.reason)
            .await?;
        Ok(Response::new(v1::WithdrawCertificateResponse {
            revision: revision.0,
        }))
    }

    async fn list_server_certificates(
        &self,
        request: Request<v1::ListServerCertificatesRequest>,
    ) -> Result<Response<v1::ListServerCertificatesResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        Ok(Response::new(self.0.backend.server_certificates().await?))
    }

    async fn renew_server_certificates(
        &self,
        request: Request<v1::RenewServerCertificatesRequest>,
    ) -> Result<Response<v1::RenewServerCertificatesResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Operator)?;
        let revision = self
            .0
            .backend
            .renew_server_certificates(&caller, given, request.hosts)
            .await?;
        Ok(Response::new(v1::RenewServerCertificatesResponse {
            revision: revision.0,
        }))
    }

    async fn import_server_certificate(
        &self,
        request: Request<v1::ImportServerCertificateRequest>,
    ) -> Result<Response<v1::ImportServerCertificateResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Admin)?;
        let revision = self
            .0
            .backend
            .import_server_certificate(&caller, given, request.chain, request.key)
            .await?;
        Ok(Response::new(v1::ImportServerCertificateResponse {
            revision: revision.0,
        }))
    }

    async fn install_certificate(
        &self,
        request: Request<v1::InstallCertificateRequest>,
    ) -> Result<Response<v1::InstallCertificateResponse>, Status> {
        let caller = self
            .0
            .caller(&request, role(Role::Admin, request.get_ref().dry_run))?;
        Ok(Response::new(
            self.0
                .backend
                .install_certificate(&caller, request.into_inner())
                .await?,
        ))
    }
}
