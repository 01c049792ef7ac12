package replication

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Driller tests failovers on clones of this node's standbys.
type Driller interface {
	Drill(ctx context.Context, standby cairn.ReplicaID) (replica.Drill, error)
}

// Drill tests a failover on a clone of a local standby. The test is cancelled when the call ends or
// the server closes. It implements peerv1.ReplicationServiceServer.
func (s *Server) Drill(ctx context.Context, request *peerv1.DrillRequest) (*peerv1.DrillResponse, error) {
	if _, err := s.authenticateNode(ctx); err != nil {
		return nil, errs.ToStatus(err)
	}
	ctx, cancel := s.contextEndingOnServerClose(ctx)
	defer cancel(nil)
	drill, err := s.config.Driller.Drill(ctx, cairn.ReplicaID(request.GetStandby()))
	if err != nil {
		return nil, errs.ToStatus(err)
	}
	return drillToPB(drill), nil
}

// ReadContent implements peerv1.ReplicationServiceServer.
func (s *Server) ReadContent(ctx context.Context, request *peerv1.ReadContentRequest) (*peerv1.ReadContentResponse, error) {
	if _, err := s.authenticateNode(ctx); err != nil {
		return nil, errs.ToStatus(err)
	}
	ctx, cancel := s.contextEndingOnServerClose(ctx)
	defer cancel(nil)
	content, err := s.config.Source.Content(ctx, cairn.ReplicaID(request.GetReplica()), cairn.SnapshotID(request.GetSnapshot()))
	if err != nil {
		return nil, errs.ToStatus(err)
	}
	return &peerv1.ReadContentResponse{Content: contentToPB(content)}, nil
}

// Drill tests a failover on a clone of one of a node's standbys. The context's deadline limits the
// test.
func (c *Client) Drill(ctx context.Context, node cairn.NodeID, standby cairn.ReplicaID) (replica.Drill, error) {
	conn, err := c.conn(ctx, node)
	if err != nil {
		return replica.Drill{}, err
	}
	response, err := peerv1.NewReplicationServiceClient(conn).Drill(ctx, &peerv1.DrillRequest{Standby: string(standby)})
	if err != nil {
		return replica.Drill{}, convertRPCError(ctx, err)
	}
	return drillFromPB(standby, response), nil
}

// Content returns the checksum and size of a snapshot of an active replica on the given node. It
// serves as the Source of a replica.Driller.
func (c *Client) Content(ctx context.Context, node cairn.NodeID, id cairn.ReplicaID, snap cairn.SnapshotID) (replica.Content, error) {
	conn, err := c.conn(ctx, node)
	if err != nil {
		return replica.Content{}, err
	}
	request := &peerv1.ReadContentRequest{Replica: string(id), Snapshot: string(snap)}
	response, err := peerv1.NewReplicationServiceClient(conn).ReadContent(ctx, request)
	if err != nil {
		return replica.Content{}, fmt.Errorf("node %s: %w", node, convertRPCError(ctx, err))
	}
	return contentFromPB(response.GetContent()), nil
}

func drillToPB(d replica.Drill) *peerv1.DrillResponse {
	lag := int64(-1)
	if d.Lag >= 0 {
		lag = d.Lag.Milliseconds()
	}
	return &peerv1.DrillResponse{
		Snapshot: string(d.Snapshot), ClonedMs: d.Cloned.Milliseconds(), ExportedMs: d.Exported.Milliseconds(), AnsweredMs: d.Answered.Milliseconds(),
		LagMs: lag, Behind: d.Behind, Content: contentToPB(d.Content), Source: contentToPB(d.Source),
	}
}

func drillFromPB(standby cairn.ReplicaID, m *peerv1.DrillResponse) replica.Drill {
	return replica.Drill{
		Standby: standby, Snapshot: cairn.SnapshotID(m.GetSnapshot()), Cloned: durationFromMillis(m.GetClonedMs()), Exported: durationFromMillis(m.GetExportedMs()),
		Answered: durationFromMillis(m.GetAnsweredMs()), Lag: durationFromMillis(m.GetLagMs()), Behind: m.GetBehind(),
		Content: contentFromPB(m.GetContent()), Source: contentFromPB(m.GetSource()),
	}
}

func contentToPB(c replica.Content) *peerv1.Content {
	return &peerv1.Content{Sha256: c.SHA256[:], Files: c.Files, Bytes: c.Bytes}
}

func contentFromPB(m *peerv1.Content) (c replica.Content) {
	copy(c.SHA256[:], m.GetSha256())
	c.Files, c.Bytes = m.GetFiles(), m.GetBytes()
	return c
}
