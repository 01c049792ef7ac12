// Package transcript records the commands sent to storage tools and their results, in a text format
// that is easy to read and diff.
//
// A Recorder writes a transcript while real tools run, and a Player replays one. Verify checks
// another Runner, such as a simulator, against a transcript. Diff shows how the output of a new
// tool version differs. The package knows nothing about specific tools.
//
// Each line of a transcript starts with a prefix:
//
//	# zfs 2.1.11-1              a comment; comments before the first blank line are the header
//	$ zfs list -Hp 'tank/a b'   a command, with shell quoting where needed; secrets are ***
//	< text                      a line of its stdin
//	| text                      a line of its stdout
//	! text                      a line of its stderr
//	? 1                         its exit code, omitted if 0
//	\                           the previous line of text has no final newline
//
// Streams, such as the output of zfs send, are binary and differ in every run, so a transcript
// numbers them instead of storing them:
//
//	|= stream 1                 stdout was the first stream of the transcript
//	<= stream 1                 stdin was that stream
//	<= stream 1 to 50%          … truncated halfway
//	<= stream 1 damaged at 50%  … with one byte changed
package transcript

import (
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Transcript is a sequence of commands and their results.
type Transcript struct {
	Header    []string // comment lines, without "#", that name the tool and its version
	Exchanges []Exchange
}

// Exchange is one command and its result.
type Exchange struct {
	Comments []string // preceding comment lines, without "#"
	Argv     []string
	Stdin    string
	Input    Input // binary stream that the command read; replaces the text in Stdin
	Stdout   string
	Output   int // number of the binary stream that the command wrote; 0 if its output is in Stdout
	Stderr   string
	Code     int
	Line     int // line number in the parsed text
}

// Input identifies the stream that a command read from stdin.
type Input struct {
	Stream int // number of a stream that an earlier command wrote (Exchange.Output); 0 for none
	// Percent is the position at which the stream was truncated or, if Damaged, at which one byte
	// was changed. It is 100 for the complete stream.
	Percent int
	Damaged bool
}

// String renders the transcript. Parse is its inverse for everything but Line.
func (t *Transcript) String() string {
	var b strings.Builder
	writeComments(&b, t.Header)
	for i, x := range t.Exchanges {
		if b.Len() > 0 && (len(x.Comments) > 0 || i == 0) {
			b.WriteByte('\n')
		}
		writeComments(&b, x.Comments)
		b.WriteString(x.String())
	}
	return b.String()
}

// String renders the exchange as in a transcript, without comments.
func (x Exchange) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "$ %s\n", joinArgs(x.Argv))
	writeTextLines(&b, '<', x.Stdin)
	switch in := x.Input; {
	case in.Stream == 0:
	case in.Damaged:
		fmt.Fprintf(&b, "<= stream %d damaged at %d%%\n", in.Stream, in.Percent)
	case in.Percent < 100:
		fmt.Fprintf(&b, "<= stream %d to %d%%\n", in.Stream, in.Percent)
	default:
		fmt.Fprintf(&b, "<= stream %d\n", in.Stream)
	}
	writeTextLines(&b, '|', x.Stdout)
	if x.Output != 0 {
		fmt.Fprintf(&b, "|= stream %d\n", x.Output)
	}
	writeTextLines(&b, '!', x.Stderr)
	if x.Code != 0 {
		fmt.Fprintf(&b, "? %d\n", x.Code)
	}
	return b.String()
}

func writeComments(b *strings.Builder, lines []string) {
	for _, line := range lines {
		b.WriteString(strings.TrimRight("# "+line, " ") + "\n")
	}
}

func writeTextLines(b *strings.Builder, mark byte, s string) {
	for line := range strings.Lines(s) {
		body, hasNewline := strings.CutSuffix(line, "\n")
		b.WriteByte(mark)
		if body != "" {
			b.WriteString(" " + body)
		}
		b.WriteByte('\n')
		if !hasNewline {
			b.WriteString("\\\n")
		}
	}
}

// isText reports whether s is valid UTF-8 without control characters other than newline and tab.
func isText(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\t' })
}

// joinArgs joins arguments with POSIX shell quoting. It uses $'…' for arguments that contain
// newlines, tabs or binary data.
func joinArgs(argv []string) string {
	words := make([]string, len(argv))
	for i, word := range argv {
		switch {
		case !isText(word) || strings.ContainsAny(word, "\n\t"):
			words[i] = "$" + escape(word)
		case word == "" || strings.ContainsAny(word, " '\"\\|&;<>()$`*?[{!") || word[0] == '#' || word[0] == '~':
			words[i] = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		default:
			words[i] = word
		}
	}
	return strings.Join(words, " ")
}

// escape returns word in single quotes, with the escapes of the shell's $'…' syntax.
func escape(word string) string {
	var b strings.Builder
	b.WriteByte('\'')
	for _, c := range []byte(word) {
		switch {
		case c == '\'' || c == '\\':
			b.WriteString(`\` + string(rune(c)))
		case c < ' ' || c > '~':
			fmt.Fprintf(&b, `\x%02x`, c)
		default:
			b.WriteByte(c)
		}
	}
	b.WriteByte('\'')
	return b.String()
}

// Diff returns the differences between two transcripts, command by command, or "" if there are
// none. A command that occurs only in old or only in new is prefixed with - or +.
func Diff(old, new *Transcript) string {
	var b strings.Builder
	if !slices.Equal(old.Header, new.Header) {
		writePrefixedLines(&b, '-', formatHeader(old))
		writePrefixedLines(&b, '+', formatHeader(new))
	}
	alignByLCS(formatCommands(old), formatCommands(new), func(i, j int) {
		switch {
		case j < 0:
			writePrefixedLines(&b, '-', old.Exchanges[i].String())
		case i < 0:
			writePrefixedLines(&b, '+', new.Exchanges[j].String())
		default:
			writeResultDiff(&b, old.Exchanges[i], new.Exchanges[j])
		}
	})
	return b.String()
}

func formatHeader(t *Transcript) string {
	var b strings.Builder
	writeComments(&b, t.Header)
	return b.String()
}

// formatCommands returns the text of each command in t, without its result.
func formatCommands(t *Transcript) []string {
	var all []string
	for _, x := range t.Exchanges {
		all = append(all, Exchange{Argv: x.Argv, Stdin: x.Stdin, Input: x.Input}.String())
	}
	return all
}

// alignByLCS aligns old and new along their longest common subsequence, and calls show for each
// pair of indexes. An index is -1 if only the other slice has the element.
func alignByLCS(old, new []string, show func(i, j int)) {
	common := make([][]int, len(old)+1) // common[i][j] is the LCS length of old[i:] and new[j:].
	for i := range common {
		common[i] = make([]int, len(new)+1)
	}
	for i := len(old) - 1; i >= 0; i-- {
		for j := len(new) - 1; j >= 0; j-- {
			common[i][j] = max(common[i+1][j], common[i][j+1])
			if old[i] == new[j] {
				common[i][j] = 1 + common[i+1][j+1]
			}
		}
	}
	for i, j := 0, 0; i < len(old) || j < len(new); {
		switch {
		case i < len(old) && j < len(new) && old[i] == new[j]:
			show(i, j)
			i, j = i+1, j+1
		case j == len(new) || i < len(old) && common[i+1][j] >= common[i][j+1]:
			show(i, -1)
			i++
		default:
			show(-1, j)
			j++
		}
	}
}

// writeResultDiff writes a line diff of two results of the same command. It writes nothing if they
// are equal.
func writeResultDiff(b *strings.Builder, old, new Exchange) {
	command := Exchange{Argv: old.Argv, Stdin: old.Stdin, Input: old.Input}.String()
	before, after := strings.TrimPrefix(old.String(), command), strings.TrimPrefix(new.String(), command)
	if before == after {
		return
	}
	writePrefixedLines(b, ' ', command)
	oldLines, newLines := slices.Collect(strings.Lines(before)), slices.Collect(strings.Lines(after))
	alignByLCS(oldLines, newLines, func(i, j int) {
		switch {
		case j < 0:
			writePrefixedLines(b, '-', oldLines[i])
		case i < 0:
			writePrefixedLines(b, '+', newLines[j])
		default:
			writePrefixedLines(b, ' ', oldLines[i])
		}
	})
}

func writePrefixedLines(b *strings.Builder, mark byte, s string) {
	for line := range strings.Lines(s) {
		b.WriteByte(mark)
		b.WriteString(line)
	}
}
