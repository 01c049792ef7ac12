package cli

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/drivers/tool"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// hasPackagedUnit reports whether systemd runs this machine and has the unit of Cairn's package.
// An unreadable path counts as absent, because the caller could not use the unit either.
func hasPackagedUnit() bool {
	_, systemdErr := os.Stat("/run/systemd/system") // as in sd_booted(3)
	_, unitErr := os.Stat("/usr/lib/systemd/system/cairn.service")
	return systemdErr == nil && unitErr == nil
}

// hasServiceFor reports whether the packaged unit runs the server of a configuration file.
func (a *App) hasServiceFor(config string) bool {
	path, err := filepath.Abs(config)
	return err == nil && path == packagedConfig && a.isPackaged
}

// startServiceTimeout is longer than the unit's own timeout, so that systemd reports the cause.
const startServiceTimeout = 4 * time.Minute

// unitName returns the packaged unit for a node. That of a witness runs without privileges.
func unitName(isWitness bool) string {
	if isWitness {
		return "cairn-witness"
	}
	return "cairn"
}

// startService enables and starts the packaged unit, and waits until the node serves.
func (a *App) startService(ctx context.Context, config node.Config, isWitness bool) error {
	unit := unitName(isWitness)
	ctx, cancel := context.WithTimeout(ctx, startServiceTimeout)
	defer cancel()
	if isWitness { // No script has run if Cairn was installed from the archive.
		if _, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "systemd-sysusers", Args: []string{"cairn.conf"}}); err != nil {
			return fmt.Errorf("this machine is a member, but the user of its server cannot be created: %w", err)
		}
	}
	if _, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "systemctl", Args: []string{"enable", "--now", "--quiet", unit + ".service"}}); err != nil {
		return fmt.Errorf("this machine is a member, but its server does not start: %w; see: journalctl -u %s", err, unit)
	}
	config, err := config.Unlock(ctx, nil)
	if err != nil {
		return err
	}
	name, local, err := node.LocalRootConfig(config)
	if err != nil {
		return err
	}
	c, err := a.Dial(local)
	if err != nil {
		return err
	}
	defer c.Close()
	config, _ = config.WithAddedPools() // The server reports a damaged list.
	for {
		resp, err := c.Nodes().GetNode(ctx, &pb.GetNodeRequest{Node: name})
		if err == nil && resp.GetNode().GetState() == "up" && len(resp.GetPools()) >= len(config.Pools) {
			a.notef("node/%s is up", name)
			return nil
		}
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("node %s: its server runs, but does not serve yet; see: cairn doctor, journalctl -u %s: %w", name, unit, ctx.Err())
		}
	}
}

// startCommand returns the command that starts the server of a configuration file.
func (a *App) startCommand(config string, isWitness bool) string {
	if a.hasServiceFor(config) {
		return "systemctl enable --now " + unitName(isWitness)
	}
	return "cairn server --config " + shellQuote(config)
}

// formatErrorForHost is like formatError, but on a packaged install its advice names systemctl.
func (a *App) formatErrorForHost(err error) string {
	if !a.isPackaged {
		return formatError(err)
	}
	return strings.NewReplacer(
		"is `cairn server` running there?", "is the server running there? See `systemctl status cairn`.",
		"start it with `cairn server`", "start it with `systemctl start cairn`",
		"stop the server of this node first", "stop the server of this node first: `systemctl stop cairn`",
	).Replace(formatError(err))
}
