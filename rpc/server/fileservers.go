package server

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// CreateFileServer gives a project a share server on the nodes' own network.
func (s *shareServerService) CreateFileServer(ctx context.Context, req *pb.CreateFileServerRequest) (*pb.CreateFileServerResponse, error) {
	who := callerOf(ctx)
	project, err := who.resolveProject(req.GetProject())
	if err = cmp.Or(err, checkBytes("host name", req.GetName(), maxSegmentText), checkBytes("address", req.GetAddress(), maxSegmentText)); err != nil {
		return nil, err
	}
	if len(req.GetShares()) > fsm.MaxBatch {
		return nil, fmt.Errorf("shares: want at most %d at a time: %w", fsm.MaxBatch, cairn.ErrInvalid)
	}
	cmd := &fsm.CreateFileServer{
		ID: cairn.ShareServerID(newID()), Network: cairn.ShareNetworkID(newID()), Subnet: cairn.SubnetID(newID()),
		Project: project, Name: strings.ToLower(req.GetName()), Address: req.GetAddress(),
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			cmd.Shares = nil
			for _, text := range req.GetShares() {
				share, err := who.findShare(v, text, string(project))
				if err != nil {
					return nil, err
				}
				cmd.Shares = append(cmd.Shares, share.ID)
			}
			return cmd, nil
		},
		replay: func(string) fsm.Command { return cmd },
	})
	if err != nil {
		return nil, err
	}
	v, err := s.viewWithChange(ctx, out)
	if err != nil {
		return nil, err
	}
	response := &pb.CreateFileServerResponse{Task: out.taskPB()}
	for share := range v.Shares(project) {
		if share.Protocol == cairn.ProtocolSMB && share.Network == "" && !share.Deleted() {
			response.OtherShares = append(response.OtherShares, share.Name)
		}
	}
	response.Server, err = s.lookUpShareServerPB(ctx, v, out.id)
	return response, err
}

// fileServerNotes warns if a new share makes its file server mix shares with and without standbys.
func fileServerNotes(v *fsm.View, share *pb.Share, replicas int) []string {
	server := v.FileServerIn(cairn.ShareNetworkID(share.GetNetworkId()))
	if server == nil {
		return nil
	}
	for other := range v.LiveSharesOfServer(server) {
		if (replicas < 2) != (v.DesiredReplicas(other) < 2) {
			return []string{fmt.Sprintf("warning: %s now has shares with and without standbys; those without keep the others on its node until that is down or drained", server.Ref())}
		}
	}
	return nil
}
