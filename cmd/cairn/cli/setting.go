package cli

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// settingPollInterval is how often a command checks whether the nodes have applied a setting.
const settingPollInterval = 200 * time.Millisecond

func settingRef(s *pb.Setting) string { return kindRef(cairn.Kind(s.GetKind()), s.GetName()) }

func newSettingView() view[*pb.Setting] {
	return view[*pb.Setting]{ref: settingRef, columns: []Column[*pb.Setting]{
		{Header: "NAME", Cell: func(_ formatter, s *pb.Setting) string { return s.GetName() }},
		{Header: "VALUES", Cell: func(_ formatter, s *pb.Setting) string {
			values := s.GetValues()
			return strings.Join(mapToStrings(slices.Sorted(maps.Keys(values)), func(key string) string { return key + "=" + values[key] }), " ")
		}},
		{Header: "NODES", Cell: func(_ formatter, s *pb.Setting) string {
			return strings.Join(mapToStrings(s.GetNodes(), func(n *pb.SettingState) string { return n.GetNode() + ":" + n.GetState() }), " ")
		}},
	}}
}

func (r *runner) listSettings(ctx context.Context, kind cairn.Kind) ([]*pb.Setting, error) {
	resp, err := r.client.Settings().ListSettings(ctx, &pb.ListSettingsRequest{Read: r.readOptions()})
	return slices.DeleteFunc(resp.GetSettings(), func(s *pb.Setting) bool { return s.GetKind() != string(kind) }), err
}

func completeSettings(kind cairn.Kind) completer {
	return func(ctx context.Context, r *runner, _ []string) ([]string, error) {
		settings, err := r.listSettings(ctx, kind)
		return mapToStrings(settings, (*pb.Setting).GetName), err
	}
}

func (a *App) newSettingListCmd(kind cairn.Kind, plural string) *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List the " + plural + ", and their state on each node", features: withOutput | withStale,
		long: "List the " + plural + `, and their state on each node: applied; file (the node's own section wins); off; pending;
waiting (the node keeps its old values while clients use them); failed; or unknown (the node does not respond).`,
		run: func(ctx context.Context, r *runner, _ []string) error {
			settings, err := r.listSettings(ctx, kind)
			if err != nil {
				return err
			}
			for _, s := range settings {
				r.printSettingReasons(s)
			}
			return r.print(newSettingView().newListResult(settings, "no "+plural))
		},
	})
}

func (r *runner) printSettingReasons(s *pb.Setting) {
	for _, n := range s.GetNodes() {
		if n.GetReason() != "" {
			r.notef("%s: %s on node %s: %s", settingRef(s), n.GetState(), n.GetNode(), n.GetReason())
		}
	}
}

func nodesInState(s *pb.Setting, states ...cairn.SettingState) (names []string) {
	for _, n := range s.GetNodes() {
		if slices.Contains(states, cairn.SettingState(n.GetState())) {
			names = append(names, n.GetNode())
		}
	}
	return names
}

// waitForSetting waits until each node that responds has tried a change. It returns the setting with
// the states of the nodes.
func (r *runner) waitForSetting(ctx context.Context, changed *pb.Setting) (*pb.Setting, error) {
	if !r.shouldWait() {
		return changed, nil
	}
	if r.flags.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.flags.timeout)
		defer cancel()
	}
	for {
		settings, err := r.listSettings(ctx, cairn.Kind(changed.GetKind()))
		if err != nil {
			return nil, fmt.Errorf("%s: is changed, but its state on the nodes is unknown: %v; see: cairn %s list: %w", settingRef(changed), err, changed.GetKind(), cairn.ErrTimeout) //nolint:errorlint // The cause's class would say that nothing changed.
		}
		i := slices.IndexFunc(settings, func(s *pb.Setting) bool { return s.GetName() == changed.GetName() })
		if i < 0 {
			return changed, nil
		}
		if len(nodesInState(settings[i], cairn.SettingPending)) == 0 {
			return settings[i], nil
		}
		select {
		case <-time.After(settingPollInterval):
		case <-ctx.Done():
		}
	}
}

// finishSettingChange waits for the nodes, and prints the result unless show is nil. It fails if a
// node cannot apply the change, because a script must not go on as if the node did.
func (r *runner) finishSettingChange(ctx context.Context, changed *pb.Setting, show func(*pb.Setting) result) error {
	s, err := r.waitForSetting(ctx, changed)
	if err != nil {
		return err
	}
	r.printSettingReasons(s)
	if inFile := nodesInState(s, cairn.SettingInFile); len(inFile) > 0 {
		r.notef("%s: the change has no effect on %s, whose own configuration files have the section", settingRef(s), strings.Join(inFile, ", "))
	}
	if show != nil {
		if err := r.print(show(s)); err != nil {
			return err
		}
	}
	if failed := nodesInState(s, cairn.SettingFailed, cairn.SettingWaiting); len(failed) > 0 {
		return preconditionf("%s: the change is stored, but not in effect on %s; follow the advice above, and the nodes apply it by themselves", settingRef(s), strings.Join(failed, ", "))
	}
	return nil
}

// finishSettingRemoval is finishSettingChange for a setting that the cluster has no more.
func (r *runner) finishSettingRemoval(ctx context.Context, kind cairn.Kind, name, verb, done string) error {
	removed := &pb.Setting{Kind: string(kind), Name: name}
	ref := settingRef(removed)
	r.printIfDryRun("%s %s", verb, ref)
	return r.finishSettingChange(ctx, removed, func(s *pb.Setting) result { return newMessageResult(ref, ref+" "+r.verbOrDryRunText(done), s) })
}

func (a *App) newConfigCmd() *cobra.Command {
	values := view[*pb.ConfigValue]{ref: (*pb.ConfigValue).GetKey, columns: []Column[*pb.ConfigValue]{
		{Header: "KEY", Cell: func(_ formatter, v *pb.ConfigValue) string { return v.GetKey() }},
		{Header: "VALUE", Cell: func(_ formatter, v *pb.ConfigValue) string { return v.GetValue() }},
		{Header: "SOURCE", Cell: func(_ formatter, v *pb.ConfigValue) string { return v.GetSource() }},
	}}
	var node string
	show := a.newCommand(commandSpec{
		use: "show", short: "Show the values that are in effect on a node, and their sources", features: withOutput | withStale,
		long: `Show the values that are in effect on a node, and their sources: file, cluster (cairn protocol and cairn repository),
command (cairn pool add) or default. A section in the node's file replaces the whole section of the cluster.`,
		example: `
cairn config show --node n2`,
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.client.Settings().GetNodeConfig(ctx, &pb.GetNodeConfigRequest{Node: trimKindPrefix(cairn.KindNode, node), Read: r.readOptions()})
			if err != nil {
				return err
			}
			if node == "" {
				r.notef("this is node %s; name another one with --node", resp.GetNode())
			}
			return r.print(values.newListResult(resp.GetValues(), "no values"))
		},
	})
	show.Flags().StringVar(&node, "node", "", "the `NODE`; default: the one that responds")
	mustRegisterCompletion(show, "node", a.completeFlag(completeNodes))
	return a.newParentCommand("config", "The configuration of running nodes", show)
}
