package traffic

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/chaos/model"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// slotClient is a client that runs random share and snapshot operations in one project (a "slot").
// Several clients compete for the same two share names there. The shares are unreplicated.
type slotClient struct {
	worker
	project        string
	zone           string               // zone for new shares; "" for any
	knownIDs       map[string]string    // share IDs by name, as last observed
	knownSnapshots map[string]snapshots // snapshots by share ID, as last observed
	values         int
}

type snapshots []model.Item

const mebibyte = 1 << 20

// runRandomOps executes random operations until ctx is done.
func (s *slotClient) runRandomOps(ctx context.Context) {
	for s.sleepBetweenOps(ctx) {
		s.runRandomOp(ctx)
	}
}

func (s *slotClient) runRandomOp(ctx context.Context) {
	name := []string{"a", "b"}[s.random.IntN(2)]
	id := s.knownIDs[name]
	switch dice := s.random.IntN(100); {
	case dice < 25:
		s.getShare(ctx, name)
	case dice < 35:
		s.listShares(ctx)
	case id == "" || dice < 40:
		s.createShare(ctx, name)
	case dice < 58:
		s.runAndRecordMutation(ctx, model.UpdateShare, model.Input{ID: id, Value: s.nextUniqueValue()}, func(ctx context.Context, in model.Input) error {
			_, err := s.api.Shares().UpdateShare(ctx, &cairnv1.UpdateShareRequest{Share: in.ID, SetMetadata: map[string]string{"v": in.Value}})
			return err
		})
	case dice < 63:
		s.runAndRecordMutation(ctx, model.RenameShare, model.Input{ID: id, Name: []string{"a", "b"}[s.random.IntN(2)]}, func(ctx context.Context, in model.Input) error {
			_, err := s.api.Shares().UpdateShare(ctx, &cairnv1.UpdateShareRequest{Share: in.ID, Name: &in.Name})
			return err
		})
	case dice < 72:
		shrink := s.withProbability(40)
		s.runAndRecordMutation(ctx, model.ResizeShare, model.Input{ID: id, Size: int64(1+s.random.IntN(16)) * mebibyte}, func(ctx context.Context, in model.Input) error {
			_, err := s.api.Shares().ResizeShare(ctx, &cairnv1.ResizeShareRequest{Share: in.ID, Size: in.Size, Shrink: shrink})
			return err
		})
	case dice < 90:
		s.runSnapshotOp(ctx, id)
	default:
		s.runAndRecordMutation(ctx, model.DeleteShare, model.Input{ID: id}, func(ctx context.Context, in model.Input) error {
			_, err := s.api.Shares().DeleteShare(ctx, &cairnv1.DeleteShareRequest{Share: in.ID})
			return err
		})
	}
}

// nextUniqueValue returns a metadata value that no other write uses.
func (s *slotClient) nextUniqueValue() string {
	s.values++
	return fmt.Sprintf("%d-%d", s.number, s.values)
}

func (s *slotClient) newOperation(kind model.Kind, in model.Input) model.Operation {
	return model.Operation{Client: s.number, Kind: kind, Resource: s.project, Input: in}
}

// runAndRecordMutation runs and records an operation that returns no output.
func (s *slotClient) runAndRecordMutation(ctx context.Context, kind model.Kind, in model.Input, call func(context.Context, model.Input) error) {
	op := s.runAndRecordOperation(ctx, s.newOperation(kind, in), func(ctx context.Context) (model.Output, error) { return model.Output{}, call(ctx, in) })
	if op.Output.Refusal == model.NotFound {
		for name, id := range s.knownIDs {
			if id == in.ID {
				delete(s.knownIDs, name)
			}
		}
	}
}

func (s *slotClient) createShare(ctx context.Context, name string) {
	in := model.Input{Name: name, Value: s.nextUniqueValue(), Size: int64(1+s.random.IntN(16)) * mebibyte}
	op := s.runAndRecordOperation(ctx, s.newOperation(model.CreateShare, in), func(ctx context.Context) (model.Output, error) {
		resp, err := s.api.Shares().CreateShare(ctx, &cairnv1.CreateShareRequest{
			Project: s.project, Name: in.Name, Size: in.Size, Zone: s.zone, Metadata: map[string]string{"v": in.Value},
		})
		return model.Output{ID: resp.GetShare().GetId()}, err
	})
	if op.Output.ID != "" {
		s.knownIDs[name] = op.Output.ID
	}
}

func (s *slotClient) getShare(ctx context.Context, name string) {
	op := s.runAndRecordOperation(ctx, s.newOperation(model.GetShare, model.Input{Name: name}), func(ctx context.Context) (model.Output, error) {
		resp, err := s.api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Project: s.project, Share: name})
		return model.Output{Items: []model.Item{shareToModelItem(resp.GetShare())}}, err
	})
	if op.Output.Refusal == model.NotFound {
		delete(s.knownIDs, name)
	}
	s.rememberShareIDs(op.Output.Items)
}

func (s *slotClient) listShares(ctx context.Context) {
	op := s.runAndRecordOperation(ctx, s.newOperation(model.ListShares, model.Input{}), func(ctx context.Context) (model.Output, error) {
		resp, err := s.api.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{Project: s.project})
		var out model.Output
		for _, share := range resp.GetShares() {
			out.Items = append(out.Items, shareToModelItem(share))
		}
		return out, err
	})
	s.rememberShareIDs(op.Output.Items)
}

func (s *slotClient) rememberShareIDs(items []model.Item) {
	for _, item := range items {
		s.knownIDs[item.Name] = item.ID
	}
}

// shareToModelItem converts an API share to a model item.
func shareToModelItem(share *cairnv1.Share) model.Item {
	item := model.Item{
		Name: share.GetName(), ID: share.GetId(), Value: share.GetMetadata()["v"], Size: share.GetSize(), Leaving: share.GetStatus() == "deleting",
	}
	for _, replica := range share.GetReplicas() {
		item.Epoch = max(item.Epoch, replica.GetEpoch())
	}
	return item
}

// runSnapshotOp randomly creates or deletes a snapshot of the share, and then lists its snapshots.
func (s *slotClient) runSnapshotOp(ctx context.Context, share string) {
	known := s.knownSnapshots[share]
	switch dice := s.random.IntN(3); {
	case dice == 0 && len(known) < 2:
		in := model.Input{ID: share, Name: []string{"s", "t"}[s.random.IntN(2)]}
		s.runAndRecordOperation(ctx, s.newOperation(model.CreateSnapshot, in), func(ctx context.Context) (model.Output, error) {
			resp, err := s.api.Snapshots().CreateSnapshot(ctx, &cairnv1.CreateSnapshotRequest{Share: in.ID, Name: in.Name})
			return model.Output{ID: resp.GetSnapshot().GetId()}, err
		})
	case dice == 1 && len(known) > 0:
		s.runAndRecordMutation(ctx, model.DeleteSnapshot, model.Input{ID: known[s.random.IntN(len(known))].ID}, func(ctx context.Context, in model.Input) error {
			_, err := s.api.Snapshots().DeleteSnapshot(ctx, &cairnv1.DeleteSnapshotRequest{Snapshot: in.ID})
			return err
		})
	}
	op := s.runAndRecordOperation(ctx, s.newOperation(model.ListSnapshots, model.Input{ID: share}), func(ctx context.Context) (model.Output, error) {
		resp, err := s.api.Snapshots().ListSnapshots(ctx, &cairnv1.ListSnapshotsRequest{Share: share})
		var out model.Output
		for _, snap := range resp.GetSnapshots() {
			out.Items = append(out.Items, model.Item{Name: snap.GetName(), ID: snap.GetId(), Leaving: snap.GetStatus() == "deleting"})
		}
		slices.SortFunc(out.Items, func(a, b model.Item) int { return strings.Compare(a.Name, b.Name) })
		return out, err
	})
	s.knownSnapshots[share] = op.Output.Items
}
