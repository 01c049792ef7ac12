package nbd

import (
	"bytes"
	"crypto/tls"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// macros maps the abbreviations in testdata/protocol to their bytes.
var macros = map[string]string{
	"opt":    "\"IHAVEOPT\"",
	"rep":    "0003e889045565a9",
	"req":    "25609513",
	"simple": "67446698",
	"chunk":  "668e33ef",
	"name":   "0000002f \"" + testVolume + "/" + writer + "\"",
}

var (
	word   = regexp.MustCompile(`"[^"]*"|[^\s"]+`)
	repeat = regexp.MustCompile(`^(\d+)\*(..)$`)
)

// decodeScriptBytes parses the byte notation of testdata/protocol: hexadecimal, "text", 16*00 for
// sixteen zeros, or a macro.
func decodeScriptBytes(text string) ([]byte, error) {
	var b []byte
	for _, w := range word.FindAllString(text, -1) {
		if meaning, ok := macros[w]; ok {
			more, err := decodeScriptBytes(meaning)
			if err != nil {
				return nil, err
			}
			b = append(b, more...)
			continue
		}
		times := 1
		if m := repeat.FindStringSubmatch(w); m != nil {
			times, _ = strconv.Atoi(m[1])
			w = m[2]
		}
		if strings.HasPrefix(w, `"`) {
			b = append(b, strings.Trim(w, `"`)...)
			continue
		}
		one, err := hex.DecodeString(w)
		if err != nil {
			return nil, fmt.Errorf("%q: %w", w, err)
		}
		b = append(b, bytes.Repeat(one, times)...)
	}
	return b, nil
}

// TestProtocolScripts replays client input (>) and compares the server's replies (<) byte by byte.
// "end" expects the connection to close.
func TestProtocolScripts(t *testing.T) {
	files, err := filepath.Glob("testdata/protocol/*")
	if err != nil || len(files) == 0 {
		t.Fatalf("%v, %v", files, err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			script, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			f := newFixture(t, func(c *Config) {
				if bytes.Contains(script, []byte("\nneeds TLS\n")) {
					c.Plain, c.TLS = false, &tls.Config{}
				}
			})
			f.runProtocolScript(string(script))
		})
	}
}

func (f *fixture) runProtocolScript(script string) {
	conn := f.dial()
	for i, line := range strings.Split(script, "\n") {
		line, _, _ = strings.Cut(line, "#")
		direction, text, _ := strings.Cut(strings.TrimSpace(line), " ")
		b, err := decodeScriptBytes(text)
		switch direction {
		case ">":
			if err == nil {
				_, err = conn.Write(b)
			}
		case "<":
			got := make([]byte, len(b))
			if err == nil {
				_, err = io.ReadFull(conn, got)
			}
			if !bytes.Equal(got, b) {
				f.Fatalf("line %d: the server sent\n%s, want\n%s (%v)", i+1, quoteTruncated(got), quoteTruncated(b), err)
			}
		case "end":
			if n, err := conn.Read(make([]byte, 1)); n != 0 || err != io.EOF {
				f.Errorf("line %d: the connection is still open: %v", i+1, err)
			}
			err = nil
		default:
			err = nil
		}
		if err != nil {
			f.Fatalf("line %d: %v", i+1, err)
		}
	}
}

func quoteTruncated(b []byte) string {
	if len(b) > 200 {
		return fmt.Sprintf("%q… (%d bytes)", b[:200], len(b))
	}
	return fmt.Sprintf("%q", b)
}

// TestProtocolViolationClosesConnection checks that the server disconnects clients that send
// malformed input.
func TestProtocolViolationClosesConnection(t *testing.T) {
	f := newFixture(t, nil)
	start := "< \"NBDMAGIC\" \"IHAVEOPT\" 0003\n"
	for name, input := range map[string]string{
		"unknown client flags":          "> 00000007",
		"invalid option magic":          "> 00000003 0000000000000000 00000007 00000000",
		"a huge option":                 "> 00000003 opt 00000063 00010000",
		"option without fixed newstyle": "> 00000000 opt 00000003 00000000",
		"too many options":              "> 00000003" + strings.Repeat("\n> opt 00000003 00000000\n< rep 00000003 00000001 00000000", maxOptions),
		"oversized write": "> 00000001 opt 00000001 0000002f \"" + testVolume + "/" + writer + "\"\n< 0000000000100000 0d6d 124*00\n" +
			"> req 0000 0001 0000000000000001 0000000000000000 02000001",
	} {
		t.Run(name, func(t *testing.T) {
			f := *f
			f.TB = t
			f.runProtocolScript(start + input + "\nend")
		})
	}
}
