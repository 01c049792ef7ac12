package cli

import (
	"os"
	"path/filepath"
	"strings"
)

// hasPackagedUnit reports whether systemd runs this machine and has the unit of Cairn's package.
// It only selects advice, so an unreadable path counts as absent.
func hasPackagedUnit() bool {
	_, systemdErr := os.Stat("/run/systemd/system") // as in sd_booted(3)
	_, unitErr := os.Stat("/usr/lib/systemd/system/cairn.service")
	return systemdErr == nil && unitErr == nil
}

// startCommand returns the command that starts the server of a configuration file.
func (a *App) startCommand(config string) string {
	if path, err := filepath.Abs(config); err == nil && path == packagedConfig && a.isPackaged {
		return "systemctl enable --now cairn"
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
