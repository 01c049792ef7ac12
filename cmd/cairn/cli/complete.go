package cli

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// completer returns the shell completion candidates for an argument, usually by querying the
// cluster. args holds the preceding arguments.
type completer func(ctx context.Context, r *runner, args []string) ([]string, error)

// completionTimeout limits how long one shell completion may take.
const completionTimeout = 2 * time.Second

// completeArgs returns the completion function for a command's positional arguments.
func (a *App) completeArgs(want []arg) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, typed string) ([]cobra.Completion, cobra.ShellCompDirective) {
		if len(want) == 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		at := min(len(args), len(want)-1)
		if len(args) > at && !want[at].isVariadic() {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return a.fetchCompletions(cmd, want[at].complete, args, typed), cobra.ShellCompDirectiveNoFileComp
	}
}

// completeFlag returns the completion function for a flag's value.
func (a *App) completeFlag(complete completer) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, typed string) ([]cobra.Completion, cobra.ShellCompDirective) {
		return a.fetchCompletions(cmd, complete, args, typed), cobra.ShellCompDirectiveNoFileComp
	}
}

// fetchCompletions returns the candidates that start with the text typed so far. It uses stale
// reads, which need no quorum. It ignores errors, because a message would appear in the middle of
// the user's command line.
func (a *App) fetchCompletions(cmd *cobra.Command, complete completer, args []string, typed string) []cobra.Completion {
	if complete == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
	defer cancel()
	r, err := a.connectInCurrentProject(&flags{config: flagValue(cmd, "config"), project: flagValue(cmd, "project"), stale: true}, true)
	if err != nil {
		return nil
	}
	all, err := complete(ctx, r, args)
	if commandOrCloseError(err, r.close()) != nil {
		return nil
	}
	var matches []cobra.Completion
	for _, name := range all {
		if strings.HasPrefix(name, typed) {
			matches = append(matches, name)
		}
	}
	return matches
}

// flagValue returns the value of the named flag, or "" if the command has no such flag.
func flagValue(cmd *cobra.Command, name string) string {
	if flag := cmd.Flags().Lookup(name); flag != nil {
		return flag.Value.String()
	}
	return ""
}

// completeFixed returns a completer that offers a fixed set of names.
func completeFixed(names ...string) completer {
	return func(context.Context, *runner, []string) ([]string, error) { return names, nil }
}

// mapToStrings returns the result of name for each item.
func mapToStrings[T any](items []T, name func(T) string) []string {
	names := make([]string, len(items))
	for i, item := range items {
		names[i] = name(item)
	}
	return names
}

func completeShares(ctx context.Context, r *runner, _ []string) ([]string, error) {
	shares, err := r.listShares(ctx, cairn.FormatFiles)
	return mapToStrings(shares, (*pb.Share).GetName), err
}

func completeVolumes(ctx context.Context, r *runner, _ []string) ([]string, error) {
	volumes, err := r.listShares(ctx, cairn.FormatBlock)
	return mapToStrings(volumes, (*pb.Share).GetName), err
}

// completeAnyShare completes the names of shares ("docs") and volumes ("volume/db").
func completeAnyShare(ctx context.Context, r *runner, _ []string) ([]string, error) {
	shares, err := r.listShares(ctx, "")
	return mapToStrings(shares, func(s *pb.Share) string { return trimKindPrefix(cairn.KindShare, shareRef(s)) }), err
}

// completeSnapshots completes the snapshot names of the share in the first argument.
func completeSnapshots(ctx context.Context, r *runner, args []string) ([]string, error) {
	request := &pb.ListSnapshotsRequest{Read: r.readOptions()}
	if len(args) > 0 {
		request.Share = trimKindPrefix(cairn.KindShare, args[0])
	}
	snapshots, err := r.listSnapshots(ctx, request)
	return mapToStrings(snapshots, (*pb.Snapshot).GetName), err
}

// completeSnapshotPaths completes SHARE/SNAPSHOT.
func completeSnapshotPaths(ctx context.Context, r *runner, _ []string) ([]string, error) {
	snapshots, err := r.listSnapshots(ctx, &pb.ListSnapshotsRequest{Read: r.readOptions()})
	return mapToStrings(snapshots, snapshotPath), err
}

func completeNodes(ctx context.Context, r *runner, _ []string) ([]string, error) {
	resp, err := r.ListNodes(ctx, &pb.ListNodesRequest{Read: r.readOptions()})
	return mapToStrings(resp.GetNodes(), (*pb.Node).GetName), err
}

func completeZones(ctx context.Context, r *runner, _ []string) ([]string, error) {
	resp, err := r.ListNodes(ctx, &pb.ListNodesRequest{Read: r.readOptions()})
	return mapToStrings(resp.GetNodes(), (*pb.Node).GetZone), err
}

func completePools(ctx context.Context, r *runner, _ []string) ([]string, error) {
	resp, err := r.ListPools(ctx, &pb.ListPoolsRequest{Read: r.readOptions()})
	return mapToStrings(resp.GetPools(), (*pb.Pool).GetName), err
}

func completeTypes(ctx context.Context, r *runner, _ []string) ([]string, error) {
	resp, err := r.ListTypes(ctx, &pb.ListTypesRequest{Read: r.readOptions(), IncludeBuiltIn: true})
	return mapToStrings(resp.GetTypes(), (*pb.ShareType).GetName), err
}

func completeUsers(ctx context.Context, r *runner, _ []string) ([]string, error) {
	resp, err := r.ListUsers(ctx, &pb.ListUsersRequest{Read: r.readOptions()})
	return mapToStrings(resp.GetUsers(), (*pb.User).GetName), err
}

func completeTokens(ctx context.Context, r *runner, _ []string) ([]string, error) {
	resp, err := r.ListNodeTokens(ctx, &pb.ListNodeTokensRequest{Read: r.readOptions()})
	return mapToStrings(resp.GetTokens(), (*pb.NodeToken).GetId), err
}

func completeProjects(ctx context.Context, r *runner, _ []string) ([]string, error) {
	resp, err := r.ListQuotas(ctx, &pb.ListQuotasRequest{Read: r.readOptions()})
	return mapToStrings(resp.GetQuotas(), (*pb.Quota).GetProject), err
}

// completeResources completes resource references of the form KIND/NAME.
func completeResources(ctx context.Context, r *runner, args []string) ([]string, error) {
	var all []string
	for _, kind := range []struct {
		kind     cairn.Kind
		complete completer
	}{
		{cairn.KindShare, completeShares}, {cairn.KindVolume, completeVolumes}, {cairn.KindSnapshot, completeSnapshotPaths},
		{cairn.KindShareNetwork, completeShareNetworks}, {cairn.KindShareServer, completeShareServers}, {cairn.KindNode, completeNodes}, {cairn.KindPool, completePools},
	} {
		names, err := kind.complete(ctx, r, args)
		if err != nil {
			continue // Skip kinds that cannot be listed. For example, a project member may not list nodes.
		}
		for _, name := range names {
			all = append(all, string(kind.kind)+"/"+name)
		}
	}
	return all, nil
}
