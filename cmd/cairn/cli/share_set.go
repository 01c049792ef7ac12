package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newShareSetCmd(n shareKind) *cobra.Command {
	var description string
	var displayName *string
	var remove []string
	var bootable, protected, readOnly, acceptData bool
	var replicas, warnAt int32
	var durability string
	retype := &pb.RetypeShareRequest{}
	features, conversionHelp := withOutput|withProject|withDryRun, ""
	if n != volumes {
		features, conversionHelp = features|withConfirm, `

An NFS or SMB share gets a synchronous type, such as mirrored-share, by a conversion. It is not served during the last pass
of the copy, and its clients must then mount it again. The command says so first. cairn task wait shows the outcome.

--durability flush makes small files much faster on an SMB share with such a type. What a client flushes is still safe on all
replicas at once, but other changes only within a second. If the share's node crashes or loses power, files that were
saved in that second can be old, missing, empty or incomplete. Planned moves and stops lose nothing.

These keys are options of an SMB share:
  smb:recycle_days=DAYS   retain deleted files in the folder #deleted for this long
  smb:time_machine=true   let Macs use the share as a backup disk
  smb:large_forks=true    allow resource forks above 64 KiB; this cannot be undone`
	}
	var cmd *cobra.Command
	cmd = n.newCommand(a, commandSpec{
		use: "set", args: []arg{shareArg, {name: "KEY=VALUE..."}}, short: "Change metadata, description or type of a share",
		long: `Change metadata, description or type of a share.

With --type the share stays where it is if its pool supports the new type. Otherwise it moves to a pool that does, while clients
use it, and then gets the type; it must have a single replica for that. If neither is possible, the command refuses.` + conversionHelp,
		example: `
cairn share set docs owner=ann site=ber
cairn share set docs --remove site --description "the team's documents"
cairn share set docs --protected
cairn share set docs --type fast`,
		features: features,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.UpdateShareRequest{Share: args[0], RemoveMetadata: remove, DisplayName: displayName, AcceptData: acceptData, Durability: durability}
			if cmd.Flags().Changed("description") {
				in.Description = &description
			}
			set := keyValues{}
			for _, pair := range args[1:] {
				if err := set.Set(pair); err != nil {
					return err
				}
			}
			in.SetMetadata = set
			if n == volumes && cmd.Flags().Changed("bootable") {
				in.Bootable = &bootable
			}
			if cmd.Flags().Changed("protected") {
				in.Protected = &protected
			}
			if cmd.Flags().Changed("read-only") {
				in.ReadOnly = &readOnly
			}
			if cmd.Flags().Changed("replicas") {
				in.DesiredReplicas = &replicas
			}
			if cmd.Flags().Changed("warn-at") {
				in.WarnAtPercent = &warnAt
			}
			switch changes := durability != "" || in.WarnAtPercent != nil || in.DesiredReplicas != nil || len(set)+len(remove) > 0 || in.Description != nil || in.DisplayName != nil || in.Bootable != nil || in.Protected != nil || in.ReadOnly != nil || acceptData; {
			case changes && retype.GetType() != "":
				return usagef("%s: --type cannot be combined with other changes; make them with a separate command", shareNameToRef(args[0]))
			case retype.GetType() != "":
				return r.retypeShare(ctx, args[0], retype)
			case !changes:
				return usagef("%s: nothing to set; give KEY=VALUE, --remove KEY or --description TEXT", shareNameToRef(args[0]))
			}
			return updateShare(ctx, r, "change it", in)
		},
	})
	cmd.Flags().StringVar(&description, "description", "", "free-form description; an empty value removes it")
	addDisplayNameFlag(cmd, &displayName)
	cmd.Flags().StringArrayVar(&remove, "remove", nil, "remove this metadata `KEY`; may be repeated")
	cmd.Flags().BoolVar(&protected, "protected", false, "protect it from deletion; --protected=false removes the protection")
	cmd.Flags().Int32Var(&replicas, "replicas", 0, "the number of replicas that the cluster maintains; to have fewer, use cairn replica remove")
	cmd.Flags().StringVar(&retype.Type, "type", "", n.adaptHelpText("change the type of the share"))
	cmd.Flags().BoolVar(&retype.Stay, "stay", false, n.adaptHelpText("with --type: refuse if the share would have to move"))
	mustRegisterCompletion(cmd, "type", a.completeFlag(completeTypes))
	if n == volumes {
		cmd.Flags().BoolVar(&bootable, "bootable", false, "mark it as bootable; --bootable=false removes the mark")
		cmd.Flags().BoolVar(&readOnly, "read-only", false, "let hosts attach it only for reading; --read-only=false allows writing again")
		cmd.Flags().BoolVar(&acceptData, "accept-data", false, "use its data as it is, although a restore or import did not finish")
	} else {
		cmd.Flags().StringVar(&durability, "durability", "", "`WHEN` changes over SMB are durable: always (the default), or flush")
		cmd.Flags().Int32Var(&warnAt, "warn-at", 0, "`PERCENT` of its size from which the share is degraded, at first 80; 0 turns that off")
	}
	return cmd
}

func updateShare(ctx context.Context, r *runner, action string, in *pb.UpdateShareRequest) error {
	in.Mutation, in.Share = r.newMutationOptions(), trimKindPrefix(cairn.KindShare, in.GetShare())
	resp, err := r.UpdateShare(ctx, in)
	if err != nil {
		return err
	}
	if in.GetReadOnly() && !resp.GetShare().GetReadOnly() {
		return preconditionf("%s: the leader does not know the read-only flag; upgrade all nodes first", shareRef(resp.GetShare()))
	}
	if in.DesiredReplicas != nil && resp.GetShare().GetDesiredReplicas() == 0 {
		return preconditionf("%s: the leader cannot set the number of replicas; upgrade all nodes first", shareRef(resp.GetShare()))
	}
	if in.GetDurability() != "" && resp.GetShare().GetDurability() == "" || in.WarnAtPercent != nil && resp.GetShare().WarnAtPercent == nil {
		return preconditionf("%s: the leader does not know this setting; upgrade all nodes first", shareRef(resp.GetShare()))
	}
	r.printNotes(shareRef(resp.GetShare()), resp.GetNotes())
	r.printIfDryRun("change %s: %s", shareNameToRef(in.GetShare()), action)
	return r.print(shareView.newRowResult(resp.GetShare()))
}

// retypeShare changes a share's type. If the new type requires another pool, it starts a move of
// the share to that pool.
func (r *runner) retypeShare(ctx context.Context, name string, in *pb.RetypeShareRequest) error {
	in.Mutation, in.Share = r.newMutationOptions(), trimKindPrefix(cairn.KindShare, name)
	before, err := r.GetShare(ctx, &pb.GetShareRequest{Share: in.GetShare(), Project: in.GetProject()})
	if err != nil {
		return err
	}
	resp, err := r.RetypeShare(ctx, in)
	if cause, _ := cairn.CauseOf(err); cause == cairn.CauseNeedsOutage {
		return r.convertShare(ctx, in)
	}
	if err != nil {
		return err
	}
	r.printNotes(shareRef(resp.GetShare()), resp.GetNotes())
	if err := r.waitForScrubOfRetype(ctx, resp); err != nil {
		return err
	}
	share := resp.GetShare()
	switch isDryRun := r.printIfDryRun("change %s to type %s", shareRef(share), in.GetType()); {
	case resp.GetPool() == "" && resp.GetTask().GetState() == string(cairn.TaskRunning):
		r.notef("%s is being converted while it is served; see: %s", shareRef(share), r.suggestCommand("cairn task wait %s", resp.GetTask().GetId()))
	case resp.GetPool() == "":
	case isDryRun:
		r.notef("it would move to %s: %s", resp.GetPool(), resp.GetWhy())
	default:
		r.notef("%s moves to %s and then gets type %s (%s); see: %s", shareRef(share), resp.GetPool(), in.GetType(), resp.GetWhy(), r.suggestCommand("cairn task show %s", trimKindPrefix(cairn.KindShare, shareRef(share))))
	}
	r.printWarnings(resp.GetTask().GetWarnings())
	if in.GetMutation().GetDryRun() {
		r.warnIfRetypeWouldEndBackups(ctx, share, in.GetType())
	}
	if had, has := countRetainedReplicas(before.GetShare()), countRetainedReplicas(share); has < had {
		r.notef("type %s does not replicate it, so %d of its %d replicas are being removed", in.GetType(), had-has, had)
	}
	// The task has a warning if the cluster is going to add replicas.
	isAboutReplicas := func(warning string) bool { return !strings.Contains(warning, "scheduled backups") }
	if countRetainedReplicas(share) == 1 && !slices.ContainsFunc(resp.GetTask().GetWarnings(), isAboutReplicas) {
		r.warnIfTypeFailsOver(ctx, share, in.GetType(), in.GetMutation().GetDryRun())
	}
	return r.print(shareView.newRowResult(share))
}

// waitForScrubOfRetype updates resp if the scrub before a retype ends within half of the timeout.
// Scripts expect a volume to have its new type when the command returns.
func (r *runner) waitForScrubOfRetype(ctx context.Context, resp *pb.RetypeShareResponse) error {
	if resp.GetTask().GetStep() != cairn.StepVerifying {
		return nil
	}
	bounded, cancel := context.WithTimeout(ctx, cmp.Or(r.flags.timeout, responseTimeout)/2)
	defer cancel()
	task, err := r.waitWithProgress(bounded, shareRef(resp.GetShare()), func(ctx context.Context, progress func(*pb.Task)) (*pb.Task, error) {
		return r.client.WaitTask(ctx, resp.GetTask(), progress)
	})
	if err != nil && bounded.Err() != nil && ctx.Err() == nil {
		return nil // The caller reports that the task continues.
	}
	if err != nil {
		return err
	}
	current, err := r.GetShare(ctx, &pb.GetShareRequest{Share: resp.GetShare().GetId()})
	resp.Share, resp.Task.State = current.GetShare(), task.GetState()
	return err
}

// convertShare performs a retype that interrupts the clients, after it has announced that.
func (r *runner) convertShare(ctx context.Context, in *pb.RetypeShareRequest) error {
	in.Mutation, in.AllowOffline = &pb.Mutation{DryRun: true}, true
	plan, err := r.RetypeShare(ctx, in)
	if err != nil {
		return err
	}
	ref := shareRef(plan.GetShare())
	r.notef("%s: warning: %s", ref, plan.GetOutage())
	r.printNotes(ref, plan.GetNotes())
	r.warnIfRetypeWouldEndBackups(ctx, plan.GetShare(), in.GetType())
	if r.printIfDryRun("convert %s to type %s in pool %s", ref, in.GetType(), plan.GetPool()) {
		return r.print(shareView.newRowResult(plan.GetShare()))
	}
	if err := r.confirm(ctx, false, "%s: convert it to type %s in pool %s", ref, in.GetType(), plan.GetPool()); err != nil {
		return err
	}
	in.Mutation = r.newMutationOptions()
	resp, err := r.RetypeShare(ctx, in)
	if err != nil {
		return err
	}
	r.notef("%s is being converted; see: %s", ref, r.suggestCommand("cairn task wait %s", resp.GetTask().GetId()))
	return r.print(shareView.newRowResult(resp.GetShare()))
}

// warnIfTypeFailsOver warns that a share with one replica cannot fail over. The retype has already
// succeeded, so a failed lookup is only a warning, too.
func (r *runner) warnIfTypeFailsOver(ctx context.Context, share *pb.Share, typeName string, isDryRun bool) {
	resp, err := r.GetType(ctx, &pb.GetTypeRequest{Name: typeName, IncludeBuiltIn: true})
	specs := resp.GetType().GetSpecs()
	switch {
	case err != nil:
		r.notef("%s: warning: its failover policy was not checked: %s", shareRef(share), err)
	case isDryRun && share.GetDesiredReplicas() > 0 && cmp.Or(specs[cairn.SpecDefaultReplicas], "1") != "1": // It would get standbys.
	case specs["failover"] == string(cairn.FailoverAuto) && specs["replication_type"] != string(cairn.ReplicationSync): // A retype adds mirrors.
		r.notef("%s: warning: type %s has failover=auto, but with one replica no node can take over; add a replica", shareRef(share), typeName)
	}
}

func countRetainedReplicas(share *pb.Share) (n int) {
	for _, replica := range share.GetReplicas() {
		if replica.GetStatus() != string(cairn.StatusDeleting) {
			n++
		}
	}
	return n
}

// formatRedundancy returns the desired number of replicas and their constraints.
func formatRedundancy(_ formatter, s *pb.Share) string {
	if s.GetDesiredReplicas() == 0 {
		return ""
	}
	text := fmt.Sprintf("replicas=%d", s.GetDesiredReplicas())
	if zones := s.GetAllowedZones(); len(zones) > 0 {
		text += ",zone=" + strings.Join(zones, "+")
	}
	if others := s.GetApartFrom(); len(others) > 0 {
		text += ",apart-from=" + strings.Join(others, "+")
	}
	return text
}
