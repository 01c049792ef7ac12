package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newProtocolCmd() *cobra.Command {
	return a.newParentCommand("protocol", "Protocols that all nodes serve",
		a.newProtocolEnableCmd(), a.newProtocolDisableCmd(), a.newSettingListCmd(cairn.KindProtocol, "protocols"))
}

func completeSettingProtocols(context.Context, *runner, []string) ([]string, error) {
	return mapToStrings(cairn.SettingProtocols(), func(p cairn.Protocol) string { return string(p) }), nil
}

func (a *App) newProtocolEnableCmd() *cobra.Command {
	var keys strings.Builder
	for _, protocol := range cairn.SettingProtocols() {
		fmt.Fprintf(&keys, "\n  %-6s %s", protocol, strings.Join(node.ClusterKeys(protocol), ", "))
	}
	return a.newCommand(commandSpec{
		use: "enable", args: []arg{{"PROTOCOL", completeSettingProtocols}, {name: "KEY=VALUE..."}}, short: "Serve a protocol on all nodes, or change its values",
		features: withOutput | withDryRun | withWait,
		long: `Serve a protocol on all nodes, or change its values. A node that lacks a package names it, and starts the protocol when it is
installed. A node whose own configuration file has the protocol's section ignores this setting.

The keys are those of that section; see cairn.toml(5). Keys that you do not name keep their values, and KEY= restores the
default. The default servers are ganesha and tgt.
` + keys.String() + `

New values never interrupt clients: a node that serves shares over the protocol keeps the old ones until they have moved, or
until it restarts.`,
		example: `
cairn protocol enable smb encrypt=true
cairn protocol enable nfs server=kernel`,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.EnableProtocolRequest{Mutation: r.newMutationOptions(), Name: trimKindPrefix(cairn.KindProtocol, args[0]), Values: map[string]string{}}
			for _, pair := range args[1:] {
				key, value, ok := strings.Cut(pair, "=")
				if _, isRepeated := in.GetValues()[key]; !ok || isRepeated {
					return usagef("value %.60q: want KEY=VALUE once for each key, such as encrypt=true; enable one protocol at a time", pair)
				}
				in.Values[key] = value
			}
			resp, err := r.client.Settings().EnableProtocol(ctx, in)
			if err != nil {
				return err
			}
			r.printIfDryRun("enable %s", settingRef(resp.GetSetting()))
			return r.finishSettingChange(ctx, resp.GetSetting(), newSettingView().newRowResult)
		},
	})
}

func (a *App) newProtocolDisableCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "disable", args: []arg{{"PROTOCOL", completeSettings(cairn.KindProtocol)}}, short: "Stop a protocol that no share or volume uses",
		features: withOutput | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindProtocol, args[0])
			if _, err := r.client.Settings().DisableProtocol(ctx, &pb.DisableProtocolRequest{Mutation: r.newMutationOptions(), Name: name}); err != nil {
				return err
			}
			return r.finishSettingRemoval(ctx, cairn.KindProtocol, name, "disable", "disabled")
		},
	})
}
