package process

import (
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"strings"
	"testing"
	"time"
)

// TestMain runs the test binary as a process that reports what its children inherit.
func TestMain(m *testing.M) {
	if len(os.Args) != 3 || os.Args[1] != "command" && os.Args[1] != "server" {
		os.Exit(m.Run())
	}
	NormalizeEnvironment()
	if os.Args[1] == "server" {
		if err := PrepareServer(); err != nil {
			panic(err)
		}
	}
	fmt.Fprint(os.Stderr, "a log line")
	out, err := exec.Command("sh", "-c", os.Args[2], time.Now().Format("-0700")).Output()
	if err != nil {
		panic(err)
	}
	fmt.Print(string(out))
}

func TestInheritedEnvironmentIsNormalized(t *testing.T) {
	account, err := user.Current()
	if err != nil {
		t.Skip("this user has no account:", err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	const system = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	for _, tt := range []struct{ name, role, setup, query, want string }{
		{"empty PATH", "command", "export PATH=", "echo $PATH", system},
		{"own PATH first", "command", "export PATH=/opt/bin:.:bin", "echo $PATH", "/opt/bin:" + system},
		{"no HOME", "command", "unset HOME", "echo $HOME", account.HomeDir},
		{"own HOME", "command", "export HOME=/srv", "echo $HOME", "/srv"},
		{"missing TMPDIR", "command", "export TMPDIR=/nonexistent", "echo $TMPDIR", ""},
		{"TMPDIR is a file", "command", "export TMPDIR=/bin/sh", "echo $TMPDIR", ""},
		{"relative TMPDIR", "server", "cd /; export TMPDIR=tmp", "echo $TMPDIR", "/tmp"},
		{"umask of a command", "command", "umask 727", "umask", "0027"},
		{"strict umask", "server", "umask 077", "umask", "0022"},
		{"open umask", "server", "umask 000", "umask", "0022"},
		{"working directory", "server", "cd /proc", "pwd", "/"},
		{"time zone", "server", "export TZ=Pacific/Chatham", "echo $0", "+0000"},
		{"open files", "server", "ulimit -Sn 64; ulimit -Hn 512", "ulimit -Sn", "512"},
		{"log without a reader", "server", "mkfifo log; exec 3<>log 2>log 3<&-", "echo alive", "alive"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), "sh", "-c", tt.setup+`; exec "$@"`, "sh", self, tt.role, tt.query)
			cmd.Dir = t.TempDir()
			out, err := cmd.Output()
			if got := strings.TrimSpace(string(out)); err != nil || got != tt.want {
				t.Errorf("got %q, %v; want %q", got, err, tt.want)
			}
		})
	}
}
