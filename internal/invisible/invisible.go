// Package invisible finds the characters that break a configuration file although an editor does not
// show them. They come with text that was copied from a web page or a word processor.
package invisible

import (
	"bytes"
	"fmt"
	"sort"
	"unicode"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
)

// FindCause returns the line of the first invisible character that makes parse fail, and an error
// that describes it. It returns 0 and nil if there is none. Such characters are legal in comments and
// in text, so FindCause blames one only if parse has another result without it.
func FindCause(text []byte, parse func([]byte) error) (line int, _ error) {
	var offsets []int
	for offset, r := range string(text) {
		if isInvisible(r) {
			offsets = append(offsets, offset)
		}
	}
	// bytes.Map would also repair invalid UTF-8, which has its own error.
	if len(offsets) == 0 || !utf8.Valid(text) {
		return 0, nil
	}
	resultWithFirst := func(count int) string {
		at := offsets[count]
		return fmt.Sprint(parse(append(text[:at:at], bytes.Map(repair, text[at:])...)))
	}
	repaired := resultWithFirst(0)
	if err := parse(text); err == nil || err.Error() == repaired {
		return 0, nil
	}
	at := offsets[sort.Search(len(offsets)-1, func(i int) bool { return resultWithFirst(i+1) != repaired })]
	r, _ := utf8.DecodeRune(text[at:])
	column := utf8.RuneCount(text[bytes.LastIndexByte(text[:at], '\n')+1:at]) + 1
	what, advice := "an invisible character", "delete it"
	switch {
	case r == '\u00a0':
		what, advice = "a no-break space", "replace it with an ordinary space"
	case repair(r) == ' ':
		what, advice = "a special space", "replace it with an ordinary space"
	}
	return bytes.Count(text[:at], []byte("\n")) + 1, fmt.Errorf("column %d: has %s (%U), as in text copied from a web page; %s: %w", column, what, r, advice, cairn.ErrInvalid)
}

func isInvisible(r rune) bool { return r >= utf8.RuneSelf && unicode.In(r, unicode.Z, unicode.Cf) }

// repair returns what the author probably meant, or -1 for nothing.
func repair(r rune) rune {
	switch {
	case !isInvisible(r):
		return r
	case unicode.Is(unicode.Z, r):
		return ' '
	}
	return -1
}
