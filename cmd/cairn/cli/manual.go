package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairn-storage/cairn/cmd/cairn/node"
)

// Manual returns all man pages, keyed by file name: one for each command, generated from its help,
// and one for the server's configuration. Cobra's generator is unsuitable because it treats help
// texts as Markdown and breaks their lists and examples.
func Manual() map[string]string {
	pages := map[string]string{}
	var write func(*cobra.Command)
	write = func(cmd *cobra.Command) {
		if !cmd.IsAvailableCommand() && cmd.HasParent() {
			return
		}
		cmd.InitDefaultHelpFlag()
		pages[manPageName(cmd)+".1"] = renderManPage(cmd)
		for _, child := range cmd.Commands() {
			write(child)
		}
	}
	write((&App{}).newRootCmd())
	pages["cairn.toml.5"] = ".TH CAIRN.TOML 5 \"\" Cairn\n.SH NAME\ncairn.toml \\- configuration of a Cairn server\n.SH DESCRIPTION\n" + renderVerbatim(node.ExampleConfiguration()) +
		".SH SEE ALSO\n.BR cairn\\-server (1)\n"
	return pages
}

func manPageName(cmd *cobra.Command) string { return strings.ReplaceAll(cmd.CommandPath(), " ", "-") }

func renderManPage(cmd *cobra.Command) string {
	var out strings.Builder
	name := manPageName(cmd)
	fmt.Fprintf(&out, ".TH %s 1 \"\" Cairn\n.SH NAME\n%s \\- %s\n.SH SYNOPSIS\n", strings.ToUpper(escapeRoff(name)), escapeRoff(name), escapeRoff(cmd.Short))
	if cmd.HasAvailableSubCommands() {
		fmt.Fprintf(&out, "%s COMMAND\n", escapeRoff(cmd.CommandPath()))
	} else {
		fmt.Fprintf(&out, "%s\n", escapeRoff(cmd.UseLine()))
	}
	out.WriteString(".SH DESCRIPTION\n")
	for paragraph := range strings.SplitSeq(cmd.Long, "\n\n") {
		if strings.HasPrefix(paragraph, " ") {
			paragraph = renderVerbatim(paragraph)
		} else {
			paragraph = escapeRoff(strings.ReplaceAll(paragraph, "\n", " ")) + "\n"
		}
		fmt.Fprintf(&out, ".PP\n%s", paragraph)
	}
	if cmd.HasAvailableSubCommands() {
		out.WriteString(".SH COMMANDS\n")
		for _, child := range cmd.Commands() {
			if child.IsAvailableCommand() {
				fmt.Fprintf(&out, ".TP\n.BR %s (1)\n%s\n", escapeRoff(manPageName(child)), escapeRoff(child.Short))
			}
		}
	}
	out.WriteString(".SH OPTIONS\n")
	cmd.Flags().VisitAll(func(flag *pflag.Flag) {
		form, usage := describeFlag(flag)
		fmt.Fprintf(&out, ".TP\n.B %s\n%s\n", escapeRoff(form), escapeRoff(usage))
	})
	if cmd.HasExample() {
		fmt.Fprintf(&out, ".SH EXAMPLES\n%s", renderVerbatim(cmd.Example))
	}
	if cmd.HasParent() {
		fmt.Fprintf(&out, ".SH SEE ALSO\n.BR %s (1)\n", escapeRoff(manPageName(cmd.Parent())))
	}
	return out.String()
}

// describeFlag returns how a flag is written, such as "-o, --output FORMAT", and its usage with the
// default value.
func describeFlag(flag *pflag.Flag) (form, usage string) {
	value, usage := pflag.UnquoteUsage(flag)
	if flag.Shorthand != "" {
		form = "-" + flag.Shorthand + ", "
	}
	if flag.DefValue != "" && flag.DefValue != "false" && flag.DefValue != "0" && flag.DefValue != "[]" && flag.DefValue != "0s" {
		usage += " (default " + flag.DefValue + ")"
	}
	return strings.TrimSpace(form + "--" + flag.Name + " " + value), usage
}

// renderVerbatim returns text as a roff no-fill block, which preserves line breaks.
func renderVerbatim(text string) string {
	var out strings.Builder
	out.WriteString(".nf\n")
	for line := range strings.SplitSeq(strings.Trim(text, "\n"), "\n") {
		out.WriteString(escapeRoff(line) + "\n")
	}
	return out.String() + ".fi\n"
}

// escapeRoff escapes the characters that roff would interpret.
func escapeRoff(text string) string {
	text = strings.NewReplacer(`\`, `\e`, "-", `\-`, "`", `\(ga`, "'", `\(aq`, "^", `\(ha`, "~", `\(ti`).Replace(text)
	if strings.HasPrefix(text, ".") {
		text = `\&` + text
	}
	return text
}
