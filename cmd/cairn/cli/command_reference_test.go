package cli

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// TestCommandReferenceIsUpToDate checks that the reference of commands matches their help. -rewrite
// regenerates it.
func TestCommandReferenceIsUpToDate(t *testing.T) {
	const file = "../../../docs/reference/commands.md"
	want := renderCommandReference()
	if flag.Lookup("rewrite").Value.String() == "true" {
		if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	if got, err := os.ReadFile(file); err != nil || string(got) != want {
		t.Errorf("%s: is out of date (%v); run: %s", file, err, rewriteCommandReference)
	}
}

const (
	rewriteCommandReference = "go test ./cmd/cairn/cli -run CommandReference -rewrite"
	flagTableHeader         = "| flag | meaning |\n|---|---|\n"
)

// renderCommandReference returns the help of all commands as one Markdown page.
func renderCommandReference() string {
	var out strings.Builder
	root, common := (&App{}).newRootCmd(), commonFlagRows()
	fmt.Fprintf(&out, "# Commands\n\nThis page is generated from the code: `%s`.\n", rewriteCommandReference)
	out.WriteString("`cairn COMMAND --help` and the man pages have the same text.\n\n")
	out.WriteString(renderHelpText(root.Long) + "| command | purpose |\n|---|---|\n")
	for _, cmd := range availableCommands(root) {
		fmt.Fprintf(&out, "| [`%s`](#%s) | %s |\n", cmd.Name(), manPageName(cmd), escapeCell(cmd.Short))
	}
	out.WriteString("\n## Common flags\n\nEach command lists those that it accepts.\n\n")
	out.WriteString(flagTableHeader + strings.Join(common, "") + "\n")
	for _, cmd := range availableCommands(root) {
		writeCommandSection(&out, cmd, "##", common)
	}
	return strings.TrimSuffix(out.String(), "\n")
}

// commonFlagRows returns the table rows of the flags that commands get from their features.
func commonFlagRows() []string {
	var rows []string
	for _, features := range []featureSet{withOutput | withStale | withProject | withDryRun | withConfirm, withWait} {
		cmd := &cobra.Command{}
		(&flags{}).register(&App{}, cmd, features)
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			// The meaning and the default of --timeout depend on the command.
			if f.Name != "timeout" && !slices.Contains(rows, renderFlagRow(f)) {
				rows = append(rows, renderFlagRow(f))
			}
		})
	}
	return rows
}

// writeCommandSection writes the sections of cmd and its descendants. It only names the flags whose
// rows are in common.
func writeCommandSection(out *strings.Builder, cmd *cobra.Command, heading string, common []string) {
	fmt.Fprintf(out, "%s %s\n\n", heading, cmd.CommandPath())
	if !cmd.HasAvailableSubCommands() {
		fmt.Fprintf(out, "```\n%s\n```\n\n", cmd.UseLine())
	}
	out.WriteString(renderHelpText(cmd.Long))
	if cmd.HasExample() {
		fmt.Fprintf(out, "```sh\n%s\n```\n\n", strings.ReplaceAll(strings.TrimSpace(cmd.Example), "\n  ", "\n"))
	}
	var rows, names []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if row := renderFlagRow(f); slices.Contains(common, row) {
			names = append(names, "`--"+f.Name+"`")
		} else if !f.Hidden {
			rows = append(rows, row)
		}
	})
	if len(rows) > 0 {
		out.WriteString(flagTableHeader + strings.Join(rows, "") + "\n")
	}
	if len(names) > 0 {
		fmt.Fprintf(out, "[Common flags](#common-flags): %s\n\n", strings.Join(names, ", "))
	}
	for _, child := range availableCommands(cmd) {
		writeCommandSection(out, child, "###", common)
	}
}

func availableCommands(parent *cobra.Command) []*cobra.Command {
	return slices.DeleteFunc(slices.Clone(parent.Commands()), func(cmd *cobra.Command) bool { return !cmd.IsAvailableCommand() })
}

func renderFlagRow(f *pflag.Flag) string {
	form, usage := describeFlag(f)
	return fmt.Sprintf("| `%s` | %s |\n", strings.ReplaceAll(form, "|", `\|`), escapeCell(usage))
}

// renderHelpText converts a help text to Markdown. A paragraph with an indented line is a list or
// an example, so it becomes a code block, which preserves its layout.
func renderHelpText(text string) string {
	var out strings.Builder
	for paragraph := range strings.SplitSeq(strings.Trim(text, "\n"), "\n\n") {
		if strings.Contains("\n"+paragraph, "\n ") {
			fmt.Fprintf(&out, "```\n%s\n```\n\n", paragraph)
		} else {
			out.WriteString(escapeMarkdown(paragraph) + "\n\n")
		}
	}
	return out.String()
}

func escapeCell(text string) string {
	return strings.NewReplacer("|", `\|`, "\n", " ").Replace(escapeMarkdown(text))
}

// escapeMarkdown escapes the characters that Markdown would interpret. GitHub also takes $ for the
// start of a formula.
func escapeMarkdown(text string) string {
	return strings.NewReplacer(`\`, `\\`, "*", `\*`, "<", `\<`, "~", `\~`, "$", `\$`, "`", "\\`", "\n#", "\n\\#").Replace(text)
}
