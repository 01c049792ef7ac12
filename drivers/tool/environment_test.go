package tool_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestChildEnvironmentIsFiltered checks that no way of starting a child passes on systemd's
// variables or an operator's tool settings. Credentials must still reach the child.
func TestChildEnvironmentIsFiltered(t *testing.T) {
	const script = `echo $(env | grep -e =withheld -e =inherited -e ^LC_ALL= | sort)`
	const want = "AWS_ACCESS_KEY_ID=inherited LC_ALL=C RESTIC_CACERT=inherited"
	for _, name := range []string{
		"NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID", "JOURNAL_STREAM", "INVOCATION_ID", "LISTEN_FDS", "SYSTEMD_EXEC_PID",
		"RESTIC_PASSWORD_COMMAND", "LVM_SYSTEM_DIR", "LC_ALL", "LANGUAGE", "TZ",
	} {
		t.Setenv(name, "withheld")
	}
	t.Setenv("AWS_ACCESS_KEY_ID", "inherited")
	t.Setenv("RESTIC_CACERT", "inherited")
	run := func(steady bool) (string, error) {
		cmd := shellCmd(script)
		cmd.Steady = steady
		result, err := tool.NewMachine().Run(t.Context(), cmd)
		return string(result.Stdout), err
	}
	for name, start := range map[string]func() (string, error){
		"run":    func() (string, error) { return run(false) },
		"steady": func() (string, error) { return run(true) },
		"start": func() (string, error) {
			var out strings.Builder
			process, err := tool.Start(tool.Spec{Name: "sh", Args: []string{"-c", script}, Stdout: &out})
			if err == nil {
				err = process.Wait()
			}
			return out.String(), err
		},
		"leave": func() (string, error) {
			log, err := os.Create(filepath.Join(t.TempDir(), "log"))
			if err != nil {
				return "", err
			}
			defer log.Close()
			return tool.StartDetached(t.Context(), "sh", []string{"-c", script}, log)
		},
	} {
		if got, err := start(); err != nil || strings.TrimSpace(got) != want {
			t.Errorf("%s: %q, %v; want %q", name, got, err, want)
		}
	}
}
