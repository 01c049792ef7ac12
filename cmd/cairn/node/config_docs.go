package node

import (
	"fmt"
	"slices"
	"strings"
)

const pageIntro = `# Configuration

` + "`cairn server --config FILE`" + ` reads this file (TOML). An unknown key is an error with its line number. Keys have no flags of their own.
The packages install an [example](../deploy/packages/cairn.toml) with every key as ` + "`/etc/cairn/cairn.toml`" + `.

Check a file, and what it needs on this machine, before you use it. This changes nothing, and works beside a running server:

` + "```sh" + `
cairn server --check --config /etc/cairn/cairn.toml
` + "```" + `

Protocols and backup repositories can also be [set once for the cluster](operations/settings.md). A section in this file wins.

A running server reads the file again on SIGHUP (` + "`systemctl reload cairn`" + `). Keys marked with ↻ then take effect; all others need a restart, and the log names those that have changed.

This page is generated from the code: ` + "`go test ./cmd/cairn/cli -run Configuration -rewrite`" + `.
`

// ConfigurationPage generates docs/configuration.md.
func ConfigurationPage() string {
	var page strings.Builder
	page.WriteString(pageIntro)
	for _, s := range documentedSections() {
		title, meaning := "`"+s.header+"`", s.description
		if s.header == "" {
			title, meaning = "The node", "These keys come before all sections."
		}
		fmt.Fprintf(&page, "\n## %s\n\n%s\n\n| key | value | default | meaning |\n|---|---|---|---|\n", title, meaning)
		for _, k := range s.keys {
			initial := ""
			switch {
			case k.defaultValue != "":
				initial = "`" + k.defaultValue + "`"
			case k.required:
				initial = "required"
			}
			name := "`" + k.name + "`"
			if slices.Contains(reloadable, s.dottedKeyName(k)) {
				name += " ↻"
			}
			fmt.Fprintf(&page, "| %s | %s | %s | %s |\n", name, s.describeValueType(k), initial, k.description)
		}
	}
	return page.String()
}

// describeValueType returns the type of a key's value with an example, for the documentation table.
func (s section) describeValueType(k key) string {
	kind := describeExpectedValue(strings.Split(s.dottedKeyName(k), "."))
	for _, quotes := range []string{" in quotes", ", without quotes", " without quotes"} {
		kind = strings.TrimSuffix(kind, quotes)
	}
	if k.example != "" && !isEnumFormat(kind) {
		kind += ", such as `" + k.example + "`"
	}
	return kind
}

const exampleIntro = `# Configuration of a Cairn server. Every key is here; a line such as "#zone = ..." is one that is not set.
# cairn cluster init and cairn node join replace this file, unless you have edited it. To write your
# own, change name and the addresses, add a pool, then check the file, which changes nothing:
#
#   cairn server --check --config /etc/cairn/cairn.toml
`

// ExampleConfiguration returns a configuration file that explains every key. Only the required keys
// are set.
func ExampleConfiguration() string {
	var file strings.Builder
	file.WriteString(exampleIntro)
	for _, s := range documentedSections() {
		mark := "#"
		if s.header == "" {
			mark = ""
		} else {
			fmt.Fprintf(&file, "\n\n%s", formatTOMLComment(s.description))
			for _, line := range strings.Split(strings.TrimPrefix(s.preamble+"\n"+s.header, "\n"), "\n") {
				fmt.Fprintf(&file, "#%s\n", line)
			}
		}
		for _, k := range s.keys {
			meaning := k.description
			if k.defaultValue != "" && k.defaultValue != k.exampleValue() {
				meaning += " Default: " + k.defaultValue + "."
			}
			set := mark
			if !k.required {
				set = "#"
			}
			fmt.Fprintf(&file, "\n%s%s%s = %s\n", formatTOMLComment(meaning), set, k.name, k.exampleValue())
		}
	}
	return file.String()
}

// formatTOMLComment removes Markdown backticks from text and wraps it as a TOML comment.
func formatTOMLComment(text string) string {
	const width = 100
	var out strings.Builder
	line := "#"
	for _, word := range strings.Fields(strings.ReplaceAll(text, "`", "")) {
		if len(line)+1+len(word) > width {
			out.WriteString(line + "\n")
			line = "#"
		}
		line += " " + word
	}
	return out.String() + line + "\n"
}
