package server

import (
	"context"
	"encoding/hex"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Drill is the result of a failover test, which clones, exports and verifies a standby's data. The
// Cloned, Exported and Answered fields are durations since the start of the test.
type Drill struct {
	Snapshot                   cairn.SnapshotID
	Cloned, Exported, Answered time.Duration
	Lag                        time.Duration // replication lag of the standby; negative if unknown
	Behind                     int64         // estimated number of bytes not yet replicated
	Content, Source            Content       // digests of the clone and of the active replica's snapshot
}

// Content is the checksum and size of a directory tree.
type Content struct {
	SHA256       []byte
	Files, Bytes int64
}

// DrillShare tests a failover on a clone of a standby. Any node can handle the call, because the
// standby's node does all the work.
func (s *replicaService) DrillShare(ctx context.Context, req *pb.DrillShareRequest) (*pb.DrillShareResponse, error) {
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	share, err := callerOf(ctx).findShare(v, req.GetShare(), req.GetProject())
	if err != nil {
		return nil, err
	}
	if v.MirrorSet(share.ID) != nil {
		return nil, fmt.Errorf("%s: is replicated synchronously, and a drill tests only asynchronous standbys; a planned promotion tests a mirror without loss: %w", share.Ref(), cairn.ErrNotSupported)
	}
	row, err := chooseStandby(v, share, req.GetReplica())
	if err != nil {
		return nil, err
	}
	node := v.Node(row.Node)
	switch {
	case row.State != cairn.ReplicaInSync:
		return nil, fmt.Errorf("%s %s: its replica on %s is %s; a drill needs a standby that is in sync: %w", share.Ref().Kind, share.Name, nodeName(v, row.Node), row.State, cairn.ErrPrecondition)
	case node == nil || node.State != cairn.NodeUp:
		return nil, fmt.Errorf("%s %s: node %s of its standby is down: %w", share.Ref().Kind, share.Name, nodeName(v, row.Node), cairn.ErrPrecondition)
	}
	drill, err := s.cfg.Replication.Drill(ctx, row.Node, row.ID)
	if err != nil {
		return nil, fmt.Errorf("%s %s: drill on %s: %w", share.Ref().Kind, share.Name, node.Name, err)
	}
	response := &pb.DrillShareResponse{
		Replica: replicaPB(v, row), Snapshot: string(drill.Snapshot), CloneMs: drill.Cloned.Milliseconds(), ExportMs: drill.Exported.Milliseconds(),
		RtoMs: drill.Answered.Milliseconds(), RpoMs: -1, RpoBytes: drill.Behind,
		Sha256: hex.EncodeToString(drill.Content.SHA256), SourceSha256: hex.EncodeToString(drill.Source.SHA256),
		Files: drill.Content.Files, Bytes: drill.Content.Bytes,
	}
	response.Identical = response.Sha256 == response.SourceSha256
	if drill.Lag >= 0 {
		response.RpoMs = drill.Lag.Milliseconds()
	}
	return response, nil
}
