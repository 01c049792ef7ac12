package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var typeView = view[*pb.ShareType]{
	ref: typeRef,
	columns: []Column[*pb.ShareType]{
		{Header: "NAME", Cell: func(_ formatter, t *pb.ShareType) string { return t.GetName() }},
		{Header: "FORMAT", Cell: func(_ formatter, t *pb.ShareType) string { return t.GetFormat() }},
		{Header: "AGE", Cell: func(f formatter, t *pb.ShareType) string { return f.formatAge(t.GetCreatedAt()) }},
		{Header: "DESCRIPTION", Cell: func(_ formatter, t *pb.ShareType) string { return sanitizeLine(t.GetDescription()) }},
		{Header: "SPECS", Wide: true, Cell: func(_ formatter, t *pb.ShareType) string { return formatPairs(t.GetSpecs()) }},
		{Header: "ACCESS", Wide: true, Cell: func(_ formatter, t *pb.ShareType) string { return formatTypeAccess(t) }},
		{Header: "DISPLAY NAME", Wide: true, Cell: func(_ formatter, t *pb.ShareType) string { return sanitizeLine(t.GetDisplayName()) }},
		{Header: "ID", Wide: true, Cell: func(_ formatter, t *pb.ShareType) string { return t.GetId() }},
		{Header: "BACKUPS", Wide: true, Cell: func(_ formatter, t *pb.ShareType) string { return formatBackupSchedule(t.GetBackupSchedule()) }},
		{Header: "DEFAULT FOR", omitIfEmpty: true, Cell: func(_ formatter, t *pb.ShareType) string { return strings.Join(t.GetDefaultFor(), "\n") }},
	},
}

func formatTypeAccess(t *pb.ShareType) string {
	if !t.GetPrivate() {
		return "public"
	}
	return strings.TrimSuffix("private: "+strings.Join(t.GetProjects(), ","), ": ")
}

func typeRef(t *pb.ShareType) string { return string(cairn.KindType) + "/" + t.GetName() }

var typeArg = arg{"TYPE", completeTypes}

func (a *App) newTypeCmd() *cobra.Command {
	return a.newParentCommand("type", "Types: what shares and volumes can do, and where they are placed",
		a.newTypeCreateCmd(), a.newTypeListCmd(), a.newTypeShowCmd(), a.newTypeSetCmd(), a.newTypeDeleteCmd())
}

func (a *App) newTypeCreateCmd() *cobra.Command {
	in := &pb.ShareType{}
	var specs keyValues
	var backups backupScheduleFlags
	cmd := a.newCommand(commandSpec{
		use: "create", args: []arg{{name: "NAME"}}, short: "Create a share type",
		long: `Create a share type. Its extra specs are those of Manila: driver, snapshot_support, create_share_from_snapshot_support,
revert_to_snapshot_support, mount_snapshot_support, and replication_type (dr, or readable: clients can read standbys
over WebDAV). Features that you omit are disabled. With replication, failover=auto promotes a standby when a node
fails, and default_replicas=N is the number of replicas of a new share. With replication_type=sync, encrypted=true
encrypts each share or volume with a key of its own. replication_type=writable is sync for shares with a service
address, which is the location of every replica; it implies failover=auto, and by default a share has one replica.

Types for volumes (--format block) also take:
  multiattach=true                 several hosts can attach a volume at the same time
  replication_type=sync            a write waits for all replicas that are in sync; a failover loses nothing
  min_copies=N                     with sync: hosts wait while fewer replicas are in sync (default 2)
  reattach=auto                    attachments stay after a failover
  rebalance=manual                 with sync: roles do not return after an outage; attached: they do with any NBD client
  sector_size=4096                 logical sector size of new volumes (default 512); it never changes
  total_iops_sec, total_bytes_sec  limits for all hosts together; in types for shares, they need sync
  consumer=front-end               passes these limits to each host, over any protocol; the host must enforce them`,
		example: `
cairn type create plain --spec snapshot_support=true --spec revert_to_snapshot_support=true
cairn type create slow --format block --spec total_iops_sec=500 --spec total_bytes_sec=50MiB`,
		features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			if err := cairn.CheckName("type", args[0]); err != nil {
				return err
			}
			if len(in.GetProjects()) > 0 && !in.GetPrivate() {
				return usagef("type/%s: every project can use a public type; add --private, or omit --allow", args[0])
			}
			schedule, err := backups.schedule()
			if err != nil {
				return err
			}
			in.Name, in.Specs, in.BackupSchedule = args[0], specs, schedule
			resp, err := r.CreateType(ctx, &pb.CreateTypeRequest{Mutation: r.newMutationOptions(), Type: in})
			if err != nil {
				return err
			}
			r.printNotes(typeRef(resp.GetType()), resp.GetNotes())
			r.printIfDryRun("create %s", typeRef(resp.GetType()))
			return r.print(typeView.newRowResult(resp.GetType()))
		},
	})
	backups.addTo(cmd)
	cmd.Flags().Var(&specs, "spec", "extra spec; may be repeated")
	cmd.Flags().StringVar(&in.Description, "description", "", "free-form description")
	cmd.Flags().BoolVar(&in.Private, "private", false, "offer it only to the projects of --allow")
	cmd.Flags().StringArrayVar(&in.Projects, "allow", nil, "offer the private type to this `PROJECT`; may be repeated")
	cmd.Flags().StringVar(&in.Format, "format", string(cairn.FormatFiles), "data format: files for shares, or block for volumes")
	mustRegisterCompletion(cmd, "format", cobra.FixedCompletions([]string{string(cairn.FormatFiles), string(cairn.FormatBlock)}, cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

func (a *App) newTypeListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List the types, and how much of each still fits", features: withOutput | withStale,
		long: `List the types. LARGEST is the largest share or volume that can be created now, with the type's default protocol and
number of replicas. ROOM is the total size of all that still fit. The types use the same pools, and quotas apply too.
-o wide adds what each type protects from, or why nothing fits.

If cairn type set --default has chosen any types, DEFAULT FOR names their projects, or * for all others.`,
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.ListTypes(ctx, &pb.ListTypesRequest{Read: r.readOptions(), IncludeBuiltIn: true, IncludeCapacity: true})
			if err != nil {
				return err
			}
			return r.print(typeViewWithCapacity().newListResult(resp.GetTypes(), "no share types"))
		},
	})
}

func (a *App) newTypeShowCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "show", args: []arg{typeArg}, short: "Show a share type with its extra specs", features: withOutput | withStale,
		run: func(ctx context.Context, r *runner, args []string) error {
			resp, err := r.GetType(ctx, &pb.GetTypeRequest{Name: trimKindPrefix(cairn.KindType, args[0]), Read: r.readOptions(), IncludeBuiltIn: true})
			if err != nil {
				return err
			}
			return r.print(typeView.newDetailResult(resp.GetType()))
		},
	})
}

func (a *App) newTypeSetCmd() *cobra.Command {
	in := &pb.UpdateTypeRequest{}
	var specs keyValues
	var backups backupScheduleFlags
	var name, displayName, description string
	var private, isDefault bool
	var project string
	var cmd *cobra.Command
	cmd = a.newCommand(commandSpec{
		use: "set", args: []arg{typeArg}, short: "Make a type the default, rename it, or change its extra specs, projects or backups",
		long: `Make a type the default, rename it, or change its extra specs, projects or backup schedule.

With --default, new shares or volumes get the type unless they name another: in the project of --project, or else in all
projects that have no default of their own. Shares and volumes each have one default. Existing ones keep their type.

New extra specs also apply to the type's existing shares, including those in the recycle bin. The command refuses a change that one
of them does not allow. A project that loses access to a private type keeps its shares, but cannot create or restore any.`,
		example: `
cairn type set mirrored-share --default
cairn type set local --default --project test
cairn type set plain --name basic --spec recycle_bin=30d
cairn type set fast --private --allow web --deny test
cairn type set default --backup-schedule 1d --backup-to offsite --backup-keep 14x1d,8x1w`,
		features:     withOutput | withDryRun,
		namedProject: func([]string) string { return project },
		run: func(ctx context.Context, r *runner, args []string) error {
			flags := cmd.Flags()
			if flags.Changed("name") {
				in.Name = &name
			}
			if flags.Changed("display-name") {
				in.DisplayName = &displayName
			}
			if flags.Changed("description") {
				in.Description = &description
			}
			if flags.Changed("private") {
				in.Private = &private
			}
			target := trimKindPrefix(cairn.KindType, args[0])
			if flags.Changed("default") && project == "" {
				if err := r.checkAllProjectsAreMeant("type/" + target); err != nil {
					return err
				}
			}
			switch scope := []string{cmp.Or(project, string(cairn.EveryProject))}; {
			case isDefault:
				in.AddDefaultFor = scope
			case flags.Changed("default"):
				in.RemoveDefaultFor = scope
			case project != "":
				return usagef("type/%s: --project needs --default; to give access to a private type, use --allow", target)
			}
			schedule, err := backups.schedule()
			if err != nil {
				return err
			}
			if in.SetSpecs, in.BackupSchedule = specs, schedule; proto.Size(in) == 0 {
				return usagef("type/%s: nothing to set; give a flag such as --spec KEY=VALUE", target)
			}
			in.Mutation, in.Type = r.newMutationOptions(), target
			warn := r.watchBackups(ctx, in)
			resp, err := r.UpdateType(ctx, in)
			if err != nil {
				return err
			}
			warn()
			if isDefault && !slices.Contains(resp.GetType().GetDefaultFor(), in.GetAddDefaultFor()[0]) {
				return &messageError{"type/" + target + ": is not the default, because the leader's version has no such setting", cairn.ErrUpgrade}
			}
			if isDefault {
				r.warnIfTypeDoesNotFit(ctx, resp.GetType())
			}
			if isDefaultScheduleSetBy(in) {
				r.warnIfLocalSharesLackSchedules(ctx, "*")
			}
			r.printNotes(typeRef(resp.GetType()), resp.GetNotes())
			r.printIfDryRun("change type/%s", target)
			if len(in.GetAddProjects())+len(in.GetRemoveProjects()) > 0 && !resp.GetType().GetPrivate() {
				r.notef("%s is public, so every project can use it; its list of projects applies once it is private", typeRef(resp.GetType()))
			}
			return r.print(typeView.newRowResult(resp.GetType()))
		},
	})
	cmd.Flags().BoolVar(&isDefault, "default", false, "make it the default for its format; --default=false ends that")
	cmd.Flags().StringVar(&project, "project", "", "with --default: only in this project (default: in all)")
	mustRegisterCompletion(cmd, "project", a.completeFlag(completeProjects))
	cmd.Flags().StringVar(&name, "name", "", "new name; its shares keep the type")
	cmd.Flags().StringVar(&displayName, "display-name", "", "the name that OpenStack's clients see; an empty value removes it")
	cmd.Flags().StringVar(&description, "description", "", "free-form description; an empty value removes it")
	backups.addTo(cmd)
	cmd.Flags().Var(&specs, "spec", "set an extra spec; may be repeated")
	cmd.Flags().StringArrayVar(&in.RemoveSpecs, "remove", nil, "remove the extra spec `KEY`; may be repeated")
	cmd.Flags().BoolVar(&private, "private", false, "offer it only to its projects; --private=false offers it to all")
	cmd.Flags().StringArrayVar(&in.AddProjects, "allow", nil, "offer the private type to this `PROJECT`; may be repeated")
	cmd.Flags().StringArrayVar(&in.RemoveProjects, "deny", nil, "stop offering the private type to this `PROJECT`; may be repeated")
	return cmd
}

func (a *App) newTypeDeleteCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete", args: []arg{typeArg}, short: "Delete a share type that no share uses", features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindType, args[0])
			resp, err := r.DeleteType(ctx, &pb.DeleteTypeRequest{Mutation: r.newMutationOptions(), Name: name})
			if err != nil {
				return err
			}
			ref := string(cairn.KindType) + "/" + name
			r.printIfDryRun("delete %s", ref)
			return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText("deleted"), resp))
		},
	})
}
