package transcript

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// Parse parses a transcript. Errors include the line number.
func Parse(s string) (*Transcript, error) {
	p := parser{t: &Transcript{}}
	for line := range strings.Lines(s) {
		p.line++
		line, hasNewline := strings.CutSuffix(line, "\n")
		err := errors.New("does not end with a newline")
		if hasNewline {
			err = p.parseLine(line)
		}
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", p.line, err)
		}
	}
	if len(p.comments) > 0 {
		return nil, fmt.Errorf("line %d: comment is not followed by a command", p.line)
	}
	return p.t, nil
}

// parser holds the state of parsing a transcript line by line.
type parser struct {
	t        *Transcript
	line     int
	comments []string // comments waiting for the next command
	stage    int      // index in marks of the previous line's prefix, to enforce the order of lines
	// text points to the stdin, stdout or stderr text that the previous line was appended to. A
	// following "\" line removes the final newline from that text. It is nil if no "\" line is
	// allowed here.
	text    *string
	streams int
}

// marks lists the line prefixes for a command, its stdin, stdout, stderr and exit code, in their
// required order.
const marks = "$<|!?"

func (p *parser) parseLine(line string) error {
	if line == "" {
		if len(p.t.Exchanges) == 0 && len(p.t.Header) == 0 {
			p.t.Header, p.comments = p.comments, nil
		}
		p.stage, p.text = len(marks), nil
		return nil
	}
	mark, rest := line[0], line[1:]
	if mark == '\\' && rest == "" {
		return p.trimFinalNewline()
	}
	p.text = nil
	if mark == '#' {
		p.comments = append(p.comments, strings.TrimPrefix(rest, " "))
		p.stage = len(marks)
		return nil
	}
	stage := strings.IndexByte(marks, mark)
	if stage < 0 {
		return fmt.Errorf("%q is not a valid line prefix", mark)
	}
	if mark == '$' {
		p.stage = 0
		return p.parseCommand(rest)
	}
	if len(p.t.Exchanges) == 0 || len(p.comments) > 0 || stage < p.stage {
		return fmt.Errorf("%q does not belong to a command", mark)
	}
	p.stage = stage
	return p.parseIOLine(mark, rest, &p.t.Exchanges[len(p.t.Exchanges)-1])
}

func (p *parser) parseCommand(rest string) error {
	argv, err := splitArgs(rest)
	if err == nil && len(argv) == 0 {
		err = errors.New("no command")
	}
	p.t.Exchanges = append(p.t.Exchanges, Exchange{Argv: argv, Comments: p.comments, Line: p.line})
	p.comments = nil
	return err
}

func (p *parser) parseIOLine(mark byte, rest string, x *Exchange) error {
	if stream, ok := strings.CutPrefix(rest, "= "); ok && (mark == '<' || mark == '|') {
		return p.parseStreamRef(mark, stream, x)
	}
	body, ok := strings.CutPrefix(rest, " ")
	if !ok && rest != "" {
		return fmt.Errorf("no space after %q", mark)
	}
	switch mark {
	case '?':
		code, err := strconv.Atoi(body)
		if err != nil || code < 1 || code > 255 || x.Code != 0 {
			return fmt.Errorf("%q is not a valid exit code", body)
		}
		x.Code = code
		return nil
	case '<':
		p.text = &x.Stdin
	case '|':
		p.text = &x.Stdout
	case '!':
		p.text = &x.Stderr
	}
	if *p.text != "" && !strings.HasSuffix(*p.text, "\n") {
		return errors.New("text follows a line without a final newline")
	}
	if x.Input.Stream != 0 && mark == '<' || x.Output != 0 && mark == '|' {
		return errors.New("cannot have both text and a stream")
	}
	*p.text += body + "\n"
	return nil
}

func (p *parser) trimFinalNewline() error {
	if p.text == nil || strings.TrimSuffix(*p.text, "\n") == *p.text {
		return errors.New("no line of text to continue")
	}
	*p.text = strings.TrimSuffix(*p.text, "\n")
	if *p.text == "" {
		return errors.New("no text at all")
	}
	p.text = nil
	return nil
}

func (p *parser) parseStreamRef(mark byte, s string, x *Exchange) error {
	var number int
	percent, damaged := 100, false
	words := strings.Fields(s)
	bad := fmt.Errorf("%q is not a valid stream reference", s)
	parseNumber := func(s, suffix string, into *int) bool {
		s, ok := strings.CutSuffix(s, suffix)
		n, err := strconv.Atoi(s)
		*into = n
		return ok && err == nil && n > 0
	}
	if len(words) < 2 || words[0] != "stream" || !parseNumber(words[1], "", &number) {
		return bad
	}
	switch how := strings.Join(words[2:max(2, len(words)-1)], " "); {
	case len(words) == 2:
	case mark == '<' && (how == "to" || how == "damaged at") && parseNumber(words[len(words)-1], "%", &percent) && percent < 100:
		damaged = how != "to"
	default:
		return bad
	}
	if mark == '|' {
		if p.streams++; number != p.streams || x.Stdout != "" {
			return fmt.Errorf("stream %d is out of order; expected stream %d", number, p.streams)
		}
		x.Output = number
		return nil
	}
	if number > p.streams || x.Stdin != "" || x.Input.Stream != 0 {
		return fmt.Errorf("stream %d is not available as input here", number)
	}
	x.Input = Input{Stream: number, Percent: percent, Damaged: damaged}
	return nil
}

// splitArgs is the inverse of joinArgs. It supports this subset of shell syntax: words, '…', \c and
// $'…'.
func splitArgs(s string) ([]string, error) {
	var argv []string
	for s = strings.TrimLeft(s, " "); s != ""; s = strings.TrimLeft(s, " ") {
		word, rest, err := cutWord(s)
		if err != nil {
			return nil, err
		}
		argv, s = append(argv, word), rest
	}
	return argv, nil
}

func cutWord(s string) (word, rest string, err error) {
	for s != "" && s[0] != ' ' {
		switch {
		case s[0] == '\'':
			body, after, ok := strings.Cut(s[1:], "'")
			if !ok {
				return "", "", errors.New("unterminated quote")
			}
			word, s = word+body, after
		case strings.HasPrefix(s, "$'"):
			body, after, err := unescape(s[2:])
			if err != nil {
				return "", "", err
			}
			word, s = word+body, after
		case s[0] == '\\' && len(s) > 1:
			word, s = word+s[1:2], s[2:]
		case strings.ContainsRune("\"\\|&;<>()$`*?", rune(s[0])), word == "" && (s[0] == '#' || s[0] == '~'):
			return "", "", fmt.Errorf("%q is not quoted", s[0])
		default:
			word, s = word+s[:1], s[1:]
		}
	}
	return word, s, nil
}

// unescape decodes the body of a $'…' string and returns the text after the closing quote.
func unescape(s string) (word, rest string, err error) {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '\'':
			return b.String(), s[i+1:], nil
		case s[i] != '\\':
			b.WriteByte(s[i])
		case i+1 < len(s) && (s[i+1] == '\'' || s[i+1] == '\\'):
			i++
			b.WriteByte(s[i])
		case i+3 < len(s) && s[i+1] == 'x':
			c, err := strconv.ParseUint(s[i+2:i+4], 16, 8)
			if err != nil {
				return "", "", fmt.Errorf(`\%s is not a valid byte`, s[i+1:i+4])
			}
			b.WriteByte(byte(c))
			i += 3
		default:
			return "", "", errors.New("an escape that is neither \\', \\\\ nor \\xhh")
		}
	}
	return "", "", errors.New("unterminated quote")
}
