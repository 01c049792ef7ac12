package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newVolumeScrubCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "scrub", args: []arg{volumeArg}, short: "Compare the replicas of a synchronous volume, and repair them",
		long: `Verify a synchronous volume and its snapshots on all replicas, while hosts use it. A block that does not match its checksum,
or that cannot be read, is repaired from a good copy. Nodes also do this weekly by default, and after a read has found damage.
If the command is interrupted, the scrub continues; cairn task cancel stops it.

If damage remains, the command fails, and cairn why names the bytes. If no replica has a good copy (data_lost), overwrite them
from a host, revert or restore the volume, or delete the damaged snapshot. Then scrub again.

Copies can also differ without a majority (only replicas_differ), if they did so before they had checksums. Overwrite the
bytes, or choose the replica to retain:

  1. Make it the primary with cairn volume promote, and check the data from a host. That overwrites no replica.
  2. Replace a mirror with cairn replica remove and cairn replica add, or only add one. It is a copy of the primary.
  3. Scrub again. The primary and its copy now repair the third replica.`,
		example:  "cairn volume scrub db",
		features: withOutput | withProject | withDryRun | withWait | noDeadline,
		run:      volumes.scrub,
	})
}

func (a *App) newShareScrubCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "scrub", args: []arg{shareArg}, short: "Compare the replicas of a synchronous share, and repair them",
		long: `Verify a synchronous share and its snapshots on all replicas, while clients use it. A block that does not match its checksum,
or that cannot be read, is repaired from a good copy. Nodes also do this weekly by default, and after a read has found damage.
If the command is interrupted, the scrub continues; cairn task cancel stops it.

If damage remains, the command fails. If no replica has a good copy (data_lost), revert the share, restore a backup, or delete
the damaged snapshot. Then scrub again. If copies differ without a majority (replicas_differ), choose the replica to retain as
cairn volume scrub --help describes.`,
		example:  "cairn share scrub docs",
		features: withOutput | withProject | withDryRun | withWait | noDeadline,
		run:      fileShares.scrub,
	})
}

func (n shareKind) scrub(ctx context.Context, r *runner, args []string) error {
	name, ref := trimKindPrefix(n.kind, args[0]), n.withKindPrefix(args[0])
	in := &pb.ScrubVolumeRequest{Mutation: r.newMutationOptions(), Volume: name}
	if n == fileShares {
		in.Volume = ref
	}
	resp, err := r.ScrubVolume(ctx, in)
	if err != nil {
		return err
	}
	if r.printIfDryRun("scrub %s", ref); resp.GetTask() == nil {
		return nil
	}
	task, err := r.waitForTask(ctx, ref, resp.GetTask())
	if err != nil {
		return err
	}
	return r.print(newScrubView(n, name).newRowResult(task))
}

func newScrubView(n shareKind, name string) view[*pb.Task] {
	return view[*pb.Task]{
		ref: taskRef,
		columns: []Column[*pb.Task]{
			{Header: n.adaptHelpText("SHARE"), Cell: func(formatter, *pb.Task) string { return name }},
			{Header: "STATE", Cell: func(_ formatter, t *pb.Task) string { return t.GetState() }},
			{Header: "TOOK", Cell: func(f formatter, t *pb.Task) string { return f.formatElapsed(t.GetStartedAt(), t.GetEndedAt()) }},
			{Header: "RESULT", Cell: func(_ formatter, t *pb.Task) string { return t.GetResult() }},
			{Header: "ID", Wide: true, Cell: func(_ formatter, t *pb.Task) string { return t.GetId() }},
		},
	}
}

// describeScrub returns a line each about a volume's checksums, last scrub and running scrub.
func describeScrub(f formatter, s *pb.Scrub) (lines string) {
	if s.GetChecksums() != "" {
		lines = "checksums: " + s.GetChecksums() + "\n"
	}
	if s.GetEndedAt() != "" {
		lines += fmt.Sprintf("last scrub (%s): %s\n", f.formatAge(s.GetEndedAt()), s.GetResult())
	}
	if s.GetSnapshot() != "" {
		lines += "running scrub: " + sanitizeLine(s.GetTask().GetStep()+", snapshot "+s.GetSnapshot()) + "\n"
	} else if s.GetTask() != nil {
		lines += "running scrub: " + sanitizeLine(formatTaskProgress(f, s.GetTask())) + "\n"
	}
	return lines
}
