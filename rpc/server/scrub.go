package server

import (
	"context"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ScrubVolume starts a task that compares and repairs the replicas of a synchronous volume or
// share.
func (s *volumeService) ScrubVolume(ctx context.Context, req *pb.ScrubVolumeRequest) (*pb.ScrubVolumeResponse, error) {
	task := cairn.TaskID(newID())
	command := func(id string) fsm.Command { return &fsm.StartScrub{Share: cairn.ShareID(id), Task: task} }
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			volume, err := callerOf(ctx).findShare(v, qualifyVolumeName(req.GetVolume()), req.GetProject())
			if err != nil {
				return nil, err
			}
			return command(string(volume.ID)), v.CheckCanScrub(volume)
		},
		replay: command,
	})
	if err != nil {
		return nil, err
	}
	return &pb.ScrubVolumeResponse{Task: out.taskPB()}, nil
}

// scrubPB describes the scrubs of a synchronous volume. It returns nil for any other share.
func scrubPB(v *fsm.View, id cairn.ShareID) *pb.Scrub {
	set := v.MirrorSet(id)
	if set == nil {
		return nil
	}
	state := &set.Scrub
	out := &pb.Scrub{DifferentBytes: state.Differences.Bytes, Checksums: checksumState(v, set)}
	for _, r := range state.Differences.Ranges {
		out.DifferentRanges = append(out.DifferentRanges, &pb.ByteRange{Offset: r.Offset, Length: r.Length})
	}
	if last := &state.Last; last.EndedAt != 0 {
		out.EndedAt, out.Result, out.RepairedBytes = formatTimestamp(last.EndedAt), last.Progress.Summary(), last.Progress.RepairedBytes
	}
	if task := v.RunningScrub(id); task != nil {
		out.Task = taskPB(v.DescribeTask(task))
		addScrubProgress(v, out.GetTask())
		if snap := v.Snapshot(state.Current.Progress.Snapshot); snap != nil {
			out.Snapshot = snap.Name
		}
	}
	return out
}

func checksumState(v *fsm.View, set *cairn.MirrorSet) string {
	switch {
	case v.CommandVersion() < fsm.ChecksumsVersion:
		return "off"
	case !set.Scrub.IsComputingKnown, slices.ContainsFunc(set.Members, func(id cairn.ReplicaID) bool { return slices.Contains(set.Scrub.Computing, id) }):
		return "computing"
	}
	return "complete"
}

// addScrubProgress adds the position of a running scrub to its task. It ignores other tasks.
func addScrubProgress(v *fsm.View, task *pb.Task) {
	id := cairn.ShareID(task.GetShare())
	if set := v.MirrorSet(id); set != nil && string(set.Scrub.Current.Task) == task.GetId() && task.GetState() == string(cairn.TaskRunning) && set.Scrub.Current.Progress.Offset > 0 {
		task.Received, task.Total = set.Scrub.Current.Progress.Offset, v.Share(id).Size
	}
}

// explainScrub adds the last and the running scrub, and the way to resolve differences.
func (q *explainer) explainScrub(f *facts, s *cairn.Share) {
	set := q.view.MirrorSet(s.ID)
	if set == nil || s.Deleted() {
		return
	}
	if last := &set.Scrub.Last; last.EndedAt != 0 {
		f.addLine("scrub", "%s ago: %s", q.formatAge(last.EndedAt), last.Progress.Summary())
	}
	if task := q.view.RunningScrub(s.ID); task != nil {
		f.addLine("scrub", "started %s ago, %s of %s done, %s", q.formatAge(task.StartedAt), cairn.FormatSize(set.Scrub.Current.Progress.Offset), cairn.FormatSize(s.Size), task.Step)
	}
	if set.Scrub.Differences.Bytes == 0 {
		return
	}
	if set.Scrub.Last.Progress.Copies < int64(len(set.Members)) && set.Scrub.Last.EndedAt != 0 {
		f.addLine("operator", "more replicas are in sync now, and may have a good copy: cairn %s scrub %s --project %s", s.Ref().Kind, s.Name, s.Project)
		return
	}
	if s.IsOnVolume {
		f.addLine("operator", "revert the share, restore a backup, or choose the replica to retain (see: cairn share scrub --help); then run: cairn share scrub %s --project %s", s.Name, s.Project)
		return
	}
	f.addLine("operator", "overwrite these bytes from a host, or choose the replica to retain (see: cairn volume scrub --help); then run: cairn volume scrub %s --project %s", s.Name, s.Project)
}
