package cli

import (
	"context"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestCommandsMatchGoldenFiles compares the output, requests and exit code of commands with golden
// files. Each command runs against a new fakeServer:
//
//	cairn [tty=(stdin,stdout,stderr)] [stdin=y] [fail=Method:sentinel] [held=docs] [nightly] [stuck] [iscsi=NAME] [server=(copying,moved)]
//	share list
//	----
//	stdout
//	! stderr
//	> requests other than Get and List
//	? exit code, unless 0
//
// Run with -rewrite to accept the current output.
func TestCommandsMatchGoldenFiles(t *testing.T) {
	datadriven.Walk(t, "testdata/golden", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			srv := newFakeServer(t)
			r := invocation{args: splitCommandLine(t, srv.expandPlaceholders(d.Input))}
			for _, arg := range d.CmdArgs {
				srv.applyTestOption(t, &r, arg)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			return srv.formatTranscript(srv.runCommand(ctx, r))
		})
	})
}

func (srv *fakeServer) applyTestOption(t *testing.T, r *invocation, arg datadriven.CmdArg) {
	t.Helper()
	switch arg.Key {
	case "tty":
		r.terminals = strings.Join(arg.Vals, " ")
	case "stdin":
		r.stdin = strings.Join(arg.Vals, "\n") + "\n"
	case "nightly": // This option adds daily snapshots to the share "docs".
		srv.addNightlySnapshots()
	case "mirrored": // This option makes volume/db synchronous.
		srv.addMirrors()
	case "attached": // This option attaches volume/db to the host web1, with the given level.
		srv.attachments = append(srv.attachments, &pb.Attachment{Id: webID, Volume: dbID, Host: "web1", Level: arg.Vals[0], State: "active"})
	case "odd": // This option gives volume/db a partial last sector.
		for _, s := range srv.shares {
			if s.GetId() == dbID {
				s.Size = 100_000_000
			}
		}
	case "stuck":
		srv.isStuck = true
	case "iscsi": // This option serves volume/db over iSCSI. Its value is this machine's initiator name.
		srv.switchVolumeToISCSI()
		if len(arg.Vals) > 0 {
			r.env = map[string]string{"INITIATOR": arg.Vals[0]}
		}
	case "server": // This option lists the states that the share server goes through.
		srv.networks.states = arg.Vals
	case "held":
		srv.sharesOnNode = arg.Vals
	case "fail":
		method, name, _ := strings.Cut(arg.Vals[0], ":")
		for _, sentinel := range cairn.Sentinels() {
			if strings.ReplaceAll(sentinel.Error(), " ", "_") == name {
				srv.fail[method] = fmt.Errorf("share docs: a reason: %w", sentinel)
				return
			}
		}
		t.Fatalf("no sentinel %q", name)
	default:
		t.Fatalf("unknown option %q", arg.Key)
	}
}

// expandPlaceholders replaces $DIR with the test's temporary directory.
func (srv *fakeServer) expandPlaceholders(text string) string {
	return strings.ReplaceAll(text, "$DIR", filepath.Dir(srv.config))
}

// insertPlaceholders replaces values that differ between runs with $DIR and $ADDRESS.
func (srv *fakeServer) insertPlaceholders(text string) string {
	return strings.NewReplacer(filepath.Dir(srv.config), "$DIR", srv.address, "$ADDRESS").Replace(text)
}

func (srv *fakeServer) formatTranscript(o cliOutput) string {
	var report strings.Builder
	report.WriteString(srv.insertPlaceholders(o.stdout))
	if o.stdout != "" && !strings.HasSuffix(o.stdout, "\n") {
		report.WriteString("<no newline>\n")
	}
	for _, line := range strings.SplitAfter(srv.insertPlaceholders(o.stderr), "\n") {
		if line != "" {
			fmt.Fprintf(&report, "! %s\n", strings.TrimSuffix(strings.ReplaceAll(line, clearLine, "<clear>"), "\n"))
		}
	}
	for _, request := range srv.takeRequests() {
		if method, _, _ := strings.Cut(request, " "); !strings.HasPrefix(method, "Get") && !strings.HasPrefix(method, "List") {
			fmt.Fprintf(&report, "> %s\n", request)
		}
	}
	if o.code != 0 {
		fmt.Fprintf(&report, "? %d\n", o.code)
	}
	return report.String()
}

// splitCommandLine splits a command line into words. Single quotes preserve spaces, and double
// quotes enclose a Go string literal.
func splitCommandLine(t *testing.T, line string) []string {
	t.Helper()
	var all []string
	for line = strings.TrimSpace(line); line != ""; line = strings.TrimSpace(line) {
		switch line[0] {
		case '\'':
			word, rest, _ := strings.Cut(line[1:], "'")
			all, line = append(all, word), rest
		case '"':
			quoted, err := strconv.QuotedPrefix(line)
			if err != nil {
				t.Fatal(err)
			}
			word, err := strconv.Unquote(quoted)
			if err != nil {
				t.Fatal(err)
			}
			all, line = append(all, word), line[len(quoted):]
		default:
			word, rest, _ := strings.Cut(line, " ")
			all, line = append(all, word), rest
		}
	}
	return all
}

// TestHelp compares the help of every command with golden files, one per top-level command.
func TestHelp(t *testing.T) {
	datadriven.Walk(t, "testdata/help", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			var all strings.Builder
			for _, cmd := range listCommandTree(t, d.CmdArgs[0].Key) {
				args := append(strings.Fields(cmd.CommandPath())[1:], "--help")
				o := runCLI(t.Context(), invocation{args: args})
				fmt.Fprintf(&all, "=== %s (exit %d)\n%s%s\n", cmd.CommandPath(), o.code, o.stdout, o.stderr)
			}
			return strings.TrimSuffix(all.String(), "\n")
		})
	})
}

// TestHelpFilesCoverAllCommands checks that every top-level command has a golden help file.
func TestHelpFilesCoverAllCommands(t *testing.T) {
	for _, cmd := range (&App{}).newRootCmd().Commands() {
		matches, err := filepath.Glob(filepath.Join("testdata", "help", cmd.Name()+".txt"))
		if err != nil {
			t.Fatal(err)
		}
		if len(matches) != 1 && cmd.Name() != "help" {
			t.Errorf("testdata/help/%s.txt: is missing", cmd.Name())
		}
	}
}

// listCommandTree returns the named top-level command and all its descendants. For "cairn" it
// returns only the root.
func listCommandTree(t *testing.T, name string) []*cobra.Command {
	t.Helper()
	root := (&App{}).newRootCmd()
	if name == "cairn" {
		return []*cobra.Command{root}
	}
	top, rest, err := root.Find([]string{name})
	if err != nil || len(rest) > 0 {
		t.Fatalf("no command %q", name)
	}
	all := []*cobra.Command{top}
	for i := 0; i < len(all); i++ {
		all = append(all, all[i].Commands()...)
	}
	return all
}
