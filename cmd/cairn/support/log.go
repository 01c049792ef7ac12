package support

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
)

// logTailBytes is how much of the end of a log is read.
const logTailBytes = 4 << 20

// allowedAttributes lists the log attributes that a bundle may contain: names, identifiers and
// numbers.
var allowedAttributes = []string{
	"method", "code", "caller", "took", "actor", "attempts", "failed_attempts", "in", "node", "pool", "pools", "replica", "share", "shares", "volume", "snapshot",
	"protocol", "address", "interface", "exports", "peer", "term", "index", "log entry", "after", "silent", "silence", "commit", "for", "frozen",
	"tool", "version", "tested", "changed", "need_restart", "until", "restart_in", "severity", "component", "stack",
}

// safeErrorPrefixes selects, by message prefix, the log records whose error text may go into a
// support bundle. These errors concern storage or the cluster. Errors about requests and
// configurations are excluded, because they may quote user input.
var safeErrorPrefixes = []string{
	"actor failed", "actor panicked", "certificate: renew", "cluster does not answer", "failover: ", "fence: ", "ganesha: ", "lvm: ", "membership: ",
	"pool is missing", "raft: ", "tgtd has ended",
}

// ReadRedactedLog reads the end of a server's log and returns its records as text, with only the
// allowed attributes. It omits lines that are not Cairn log records.
func ReadRedactedLog(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("log: %w", err)
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return nil, fmt.Errorf("log: %w", err)
	}
	begin := max(0, info.Size()-logTailBytes)
	text, err := io.ReadAll(io.NewSectionReader(file, begin, logTailBytes))
	if err != nil {
		return nil, fmt.Errorf("log: %w", err)
	}
	if begin > 0 { // Skip the partial first line.
		_, rest, _ := strings.Cut(string(text), "\n")
		text = []byte(rest)
	}
	var out strings.Builder
	omitted := 0
	for line := range strings.Lines(string(text)) {
		if redacted, ok := redactRecord(strings.TrimSuffix(line, "\n")); ok {
			out.WriteString(redacted + "\n")
		} else {
			omitted++
		}
	}
	if omitted > 0 {
		fmt.Fprintf(&out, "lines left out, because they are not records of Cairn's log: %d\n", omitted)
	}
	return []byte(out.String()), nil
}

func redactRecord(line string) (string, bool) {
	record := parseTextRecord
	if strings.HasPrefix(line, "{") {
		record = parseJSONRecord
	}
	values, ok := record(line)
	if !ok || values["time"] == "" || values["level"] == "" || values["msg"] == "" {
		return "", false
	}
	listed := allowedAttributes
	if slices.ContainsFunc(safeErrorPrefixes, func(begin string) bool { return strings.HasPrefix(values["msg"], begin) }) {
		listed = append(slices.Clone(listed), "error", "why")
	}
	redacted := fmt.Sprintf("%s %s %q", values["time"], values["level"], values["msg"])
	for _, key := range listed {
		if value, has := values[key]; has {
			redacted += fmt.Sprintf(" %s=%q", key, RedactText(value))
		}
	}
	return redacted, true
}

// parseTextRecord parses key=value pairs as slog.TextHandler writes them.
func parseTextRecord(line string) (map[string]string, bool) {
	values := map[string]string{}
	for line != "" {
		key, rest, ok := cutWord(line, "=")
		if !ok || !strings.HasPrefix(rest, "=") {
			return nil, false
		}
		value, rest, ok := cutWord(rest[1:], " ")
		if !ok || rest != "" && rest[0] != ' ' {
			return nil, false
		}
		values[key], line = value, strings.TrimPrefix(rest, " ")
	}
	return values, true
}

// cutWord splits off the first word of text. The word is either quoted or ends at the given
// separator.
func cutWord(text, end string) (first, rest string, ok bool) {
	if !strings.HasPrefix(text, `"`) {
		at := strings.Index(text+end, end)
		return text[:at], text[at:], true
	}
	quoted, err := strconv.QuotedPrefix(text)
	if err != nil {
		return "", "", false
	}
	first, err = strconv.Unquote(quoted)
	return first, text[len(quoted):], err == nil
}

func parseJSONRecord(line string) (map[string]string, bool) {
	var raw map[string]json.RawMessage
	if json.Unmarshal([]byte(line), &raw) != nil {
		return nil, false
	}
	values := map[string]string{}
	for key, value := range raw {
		var text string
		if json.Unmarshal(value, &text) != nil {
			text = string(value) // not a JSON string, such as a number
		}
		values[key] = text
	}
	return values, true
}
