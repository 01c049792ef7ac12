package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type shareServerService struct {
	pb.UnimplementedShareServerServiceServer
	*Server
}

// findShareServer finds a server by ID or host name. It reports one that the caller may not see as
// not found.
func (c *caller) findShareServer(v *fsm.View, text string) (*cairn.ShareServer, error) {
	if text == "" {
		return nil, fmt.Errorf("share server: name or ID is missing: %w", cairn.ErrInvalid)
	}
	lower := strings.ToLower(text)
	if s := cmp.Or(v.ShareServer(cairn.ShareServerID(lower)), v.ShareServerByName(lower)); s != nil && c.canSee(s.Project) {
		return s, nil
	}
	return nil, fmt.Errorf("share server %s: %w", quoteTruncated(text), cairn.ErrNotFound)
}

// serverStatus reports an error only once the node has tried the newest change. Otherwise a client
// that corrects a password would take the old fault for the result.
func serverStatus(s *cairn.ShareServer) cairn.ServerStatus {
	row := *s
	if row.Observed != row.Generation {
		row.Fault = cairn.Fault{}
	}
	return row.Status()
}

// serverDNSName returns the name under which Kerberos clients reach the server, or "".
func serverDNSName(v *fsm.View, s *cairn.ShareServer) (name string) {
	for _, id := range v.ShareNetwork(s.Network).SecurityServices {
		service := v.SecurityService(id)
		if service.Domain != "" && (service.Kind == cairn.SecurityActiveDirectory || service.Kind == cairn.SecurityKerberos && name == "") {
			name = s.Name + "." + strings.ToLower(service.Domain)
		}
	}
	return name
}

// shareServerPB converts a server. The progress of its move needs the sync states of moveTargets.
func shareServerPB(v *fsm.View, s *cairn.ShareServer, states map[cairn.ReplicaID]*SyncState) *pb.ShareServer {
	out := &pb.ShareServer{
		Id: string(s.ID), Project: string(s.Project), Name: s.Name, Network: v.ShareNetwork(s.Network).Name, NetworkId: string(s.Network), SubnetId: string(s.Subnet),
		Addresses: s.Addresses, DnsName: serverDNSName(v, s), Node: nodeName(v, s.Node), Zone: v.Node(s.Node).Zone, Status: string(serverStatus(s)), Fault: faultPB(s.Fault),
		Failover: string(s.Failover), Managed: s.Managed, UnusedSince: formatTimestamp(s.UnusedSince), Move: serverMovePB(v, s, states),
		Annotations: s.Annotations, CreatedAt: formatTimestamp(s.CreatedAt), NeutronPortId: s.Port,
	}
	if s.Holder != s.Node {
		out.PreviousNode = nodeName(v, s.Holder)
	}
	out.Health, out.Conditions = healthPB(v.ShareServerConditions(s))
	for share := range v.SharesOfServer(s) {
		out.Shares = append(out.Shares, &pb.ServedShare{Id: string(share.ID), Name: share.Name, Deleted: share.Deleted()})
	}
	return out
}

// lookUpShareServerPB returns a server with the progress of its move.
func (s *Server) lookUpShareServerPB(ctx context.Context, v *fsm.View, id string) (*pb.ShareServer, error) {
	row := v.ShareServer(cairn.ShareServerID(id))
	if row == nil {
		return nil, objectDeletedError(cairn.KindShareServer, id)
	}
	return shareServerPB(v, row, s.fetchSyncStates(ctx, v, moveTargets(v, row))), nil
}

// GetShareServer returns one server.
func (s *shareServerService) GetShareServer(ctx context.Context, req *pb.GetShareServerRequest) (*pb.GetShareServerResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	row, err := callerOf(ctx).findShareServer(v, req.GetServer())
	if err != nil {
		return nil, err
	}
	server, err := s.lookUpShareServerPB(ctx, v, string(row.ID))
	return &pb.GetShareServerResponse{Server: server}, err
}

// ListShareServers returns a page of servers.
func (s *shareServerService) ListShareServers(ctx context.Context, req *pb.ListShareServersRequest) (*pb.ListShareServersResponse, error) {
	who := callerOf(ctx)
	project, err := who.resolveMultiProjectList(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	var network *cairn.ShareNetwork
	if req.GetNetwork() != "" {
		if network, err = who.findShareNetwork(v, req.GetNetwork(), string(project)); err != nil {
			return nil, err
		}
		project = network.Project
	}
	// The node is only compared, because an error would tell a member which nodes exist.
	rows := filter(v.ShareServers(project), func(row *cairn.ShareServer) bool {
		return who.canSee(row.Project) && (network == nil || row.Network == network.ID) &&
			slices.Contains([]string{"", string(row.Node), nodeName(v, row.Node)}, req.GetNode())
	})
	var targets []*cairn.Replica
	for row := range rows {
		targets = append(targets, moveTargets(v, row)...)
	}
	states := s.fetchSyncStates(ctx, v, targets)
	servers, next, err := paginate(rows, req.GetPageSize(), req.GetPageToken(),
		func(row *cairn.ShareServer) string { return string(row.Project) + "\x00" + row.Name },
		func(row *cairn.ShareServer) *pb.ShareServer { return shareServerPB(v, row, states) })
	return &pb.ListShareServersResponse{Servers: servers, NextPageToken: next}, err
}

// ManageShareServer creates a server without shares.
func (s *shareServerService) ManageShareServer(ctx context.Context, req *pb.ManageShareServerRequest) (*pb.ManageShareServerResponse, error) {
	cmd := &fsm.ManageShareServer{
		ID: cairn.ShareServerID(newID()), Name: strings.ToLower(req.GetName()), Addresses: req.GetAddresses(),
		Failover: cairn.FailoverPolicy(cmp.Or(req.GetFailover(), string(cairn.FailoverManual))), Annotations: nilIfEmpty(req.GetAnnotations()),
	}
	switch {
	case cmd.Failover != cairn.FailoverManual && cmd.Failover != cairn.FailoverAuto:
		return nil, fmt.Errorf("failover %s: want manual or auto: %w", quoteTruncated(req.GetFailover()), cairn.ErrInvalid)
	case len(cmd.Addresses) > 2:
		return nil, fmt.Errorf("addresses: want at most one for each IP version: %w", cairn.ErrInvalid)
	}
	err := cmp.Or(checkBytes("host name", cmd.Name, maxSegmentText), checkBytes("addresses", strings.Join(cmd.Addresses, ""), maxSegmentText), checkPairs("annotation", cmd.Annotations))
	if err != nil {
		return nil, err
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			network, err := callerOf(ctx).findShareNetwork(v, req.GetNetwork(), req.GetProject())
			if err != nil {
				return nil, err
			}
			cmd.Network = network.ID
			node, err := findNode(v, req.GetNode())
			if err != nil {
				return nil, err
			}
			cmd.Node = node.ID
			return cmd, nil
		},
		replay: func(id string) fsm.Command {
			if row := s.cfg.State.View().ShareServer(cairn.ShareServerID(id)); row != nil {
				cmd.Network = row.Network
			}
			return cmd
		},
	})
	if err != nil {
		return nil, err
	}
	v, err := s.viewWithChange(ctx, out)
	if err != nil {
		return nil, err
	}
	server, err := s.lookUpShareServerPB(ctx, v, out.id)
	return &pb.ManageShareServerResponse{Server: server, Task: out.taskPB()}, err
}

// UnmanageShareServer deletes a server, but not its machine account. Callers who may not manage
// servers can use it only to complete a deletion.
func (s *shareServerService) UnmanageShareServer(ctx context.Context, req *pb.UnmanageShareServerRequest) (*pb.UnmanageShareServerResponse, error) {
	who := callerOf(ctx)
	command := func(id string) fsm.Command {
		return &fsm.DeleteShareServer{ID: cairn.ShareServerID(id), KeepAccount: true}
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			row, err := who.findShareServer(v, req.GetServer())
			if err != nil {
				return nil, err
			}
			if row.Want == cairn.Present && checkUserMayCall(who.user, pb.ShareServerService_ManageShareServer_FullMethodName) != nil {
				return nil, fmt.Errorf("%s: only an operator of the cluster can unmanage a server that is not being deleted: %w", row.Ref(), cairn.ErrDenied)
			}
			return command(string(row.ID)), nil
		},
		replay: command,
	})
	return &pb.UnmanageShareServerResponse{Id: out.id, Task: out.taskPB()}, err
}

// DeleteShareServer deletes a server and its machine account.
func (s *shareServerService) DeleteShareServer(ctx context.Context, req *pb.DeleteShareServerRequest) (*pb.DeleteShareServerResponse, error) {
	out, err := s.commitServerCommand(ctx, req, func(id cairn.ShareServerID) fsm.Command { return &fsm.DeleteShareServer{ID: id} })
	return &pb.DeleteShareServerResponse{Id: out.id, Task: out.taskPB()}, err
}

// shareServerRequest is a request that changes an existing share server.
type shareServerRequest interface {
	GetMutation() *pb.Mutation
	GetServer() string
}

func (s *shareServerService) commitServerCommand(ctx context.Context, req shareServerRequest, command func(cairn.ShareServerID) fsm.Command) (outcome, error) {
	return s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			row, err := callerOf(ctx).findShareServer(v, req.GetServer())
			if err != nil {
				return nil, err
			}
			return command(row.ID), nil
		},
		replay: func(id string) fsm.Command { return command(cairn.ShareServerID(id)) },
	})
}
