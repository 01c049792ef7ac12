package cli

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/rpc/errs"
)

func TestAdviceNamesSystemctlOnPackagedInstall(t *testing.T) {
	for name, test := range map[string]struct {
		isPackaged   bool
		config, want string
	}{
		"package":               {true, packagedConfig, "systemctl enable --now cairn"},
		"another configuration": {true, "/srv/my node.toml", "cairn server --config '/srv/my node.toml'"},
		"plain binary":          {false, packagedConfig, "cairn server --config " + packagedConfig},
	} {
		app := &App{isPackaged: test.isPackaged}
		if got := app.startCommand(test.config, false); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
		if line := app.formatErrorForHost(errs.ErrNoServer); strings.Contains(line, "systemctl") != test.isPackaged {
			t.Errorf("%s: %s", name, line)
		}
	}
}
