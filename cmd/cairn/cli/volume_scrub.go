package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newVolumeScrubCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "scrub", args: []arg{volumeArg}, short: "Compare the replicas of a synchronous volume, and repair them",
		long: `Compare the replicas of a synchronous volume block by block, while hosts use it. A block that differs from the majority, or
that cannot be read, is repaired. Nodes also do this by a schedule, weekly by default. If the command is interrupted, the scrub
continues; cairn task cancel stops it.

Without a majority, the scrub changes nothing, and the command fails with the affected bytes. Overwrite them from a host, or
choose the replica to retain:

  1. Make it the primary with cairn share promote, and check the data from a host. That overwrites no replica.
  2. Replace a mirror with cairn replica remove and cairn replica add, or only add one. It is a copy of the primary.
  3. Scrub again. The primary and its copy now repair the third replica.`,
		example:  "cairn volume scrub db",
		features: withOutput | withProject | withDryRun | withWait | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindVolume, args[0])
			resp, err := r.ScrubVolume(ctx, &pb.ScrubVolumeRequest{Mutation: r.newMutationOptions(), Volume: name})
			if err != nil {
				return err
			}
			ref := volumes.withKindPrefix(name)
			if r.printIfDryRun("scrub %s", ref); resp.GetTask() == nil {
				return nil
			}
			task, err := r.waitForTask(ctx, ref, resp.GetTask())
			if err != nil {
				return err
			}
			return r.print(newScrubView(name).newRowResult(task))
		},
	})
}

func newScrubView(volume string) view[*pb.Task] {
	return view[*pb.Task]{
		ref: taskRef,
		columns: []Column[*pb.Task]{
			{Header: "VOLUME", Cell: func(formatter, *pb.Task) string { return volume }},
			{Header: "STATE", Cell: func(_ formatter, t *pb.Task) string { return t.GetState() }},
			{Header: "TOOK", Cell: func(f formatter, t *pb.Task) string { return f.formatElapsed(t.GetStartedAt(), t.GetEndedAt()) }},
			{Header: "RESULT", Cell: func(_ formatter, t *pb.Task) string { return t.GetResult() }},
			{Header: "ID", Wide: true, Cell: func(_ formatter, t *pb.Task) string { return t.GetId() }},
		},
	}
}

// describeScrub returns a line about a volume's last scrub, and one about its running scrub.
func describeScrub(f formatter, s *pb.Scrub) (lines string) {
	if s.GetEndedAt() != "" {
		lines = fmt.Sprintf("last scrub (%s): %s\n", f.formatAge(s.GetEndedAt()), s.GetResult())
	}
	if s.GetTask() != nil {
		lines += "running scrub: " + sanitizeLine(formatTaskProgress(f, s.GetTask())) + "\n"
	}
	return lines
}
