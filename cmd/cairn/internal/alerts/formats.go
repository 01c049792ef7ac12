package alerts

import (
	"encoding/json"
	"fmt"
	"mime"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// Limits of the services. Sizes are in bytes, which are never fewer than characters.
const (
	maxSlackHeader = 150
	maxSlackText   = 3000
	// maxTeamsBody leaves a margin to Teams' 28 KB, which include what a workflow adds, even if each
	// byte counts twice.
	maxTeamsBody = 12000
	maxNtfyText  = 4095 // ntfy turns a longer message into an attachment.
	maxTitle     = 250
	maxLine      = maxText + 300

	omitted = "The rest is omitted; the cluster's status lists all problems."
)

type object = map[string]any

// encode returns the request for a message in the format of another service.
func encode(format cairn.WebhookFormat, m *Message) (header http.Header, body []byte, err error) {
	// Some apps turn a URL into a link even in plain text.
	unlink := strings.NewReplacer("://", "[:]//", "www.", "www[.]")
	title, text := unlink.Replace(m.Subject), unlink.Replace(m.text())
	header = http.Header{"Content-Type": {"application/json"}}
	switch format {
	case cairn.WebhookSlack:
		body, err = json.Marshal(newSlackMessage(title, text))
	case cairn.WebhookTeams:
		body, err = json.Marshal(newTeamsMessage(title, text))
	case cairn.WebhookNtfy:
		header, body = newNtfyHeader(title, m), []byte(strings.Join(fitLines(text, maxNtfyText, lineSize), "\n"))
	default:
		err = fmt.Errorf("format %q: is unknown to this version", format)
	}
	return header, body, err
}

func lineSize(line string) int { return len(line) + len("\n") }

// fitLines returns the first lines of a text whose sizes add up to at most limit.
func fitLines(text string, limit int, size func(line string) int) (lines []string) {
	limit -= size(omitted)
	for line := range strings.Lines(text) {
		line = toLine(strings.TrimSuffix(line, "\n"), maxLine)
		if limit -= size(line); limit < 0 {
			return append(lines, omitted)
		}
		lines = append(lines, line)
	}
	return lines
}

// newSlackMessage uses only plain_text, and escapes the characters that start a link or mention:
// https://docs.slack.dev/reference/block-kit/composition-objects/text-object
func newSlackMessage(title, text string) object {
	escape := strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;").Replace
	newBlock := func(kind, text string) object {
		return object{"type": kind, "text": object{"type": "plain_text", "text": escape(text), "emoji": false}}
	}
	header := toLine(title, maxSlackHeader)
	for size := maxSlackHeader; len(escape(header)) > maxSlackHeader; size-- {
		header = toLine(title, size)
	}
	lines := fitLines(text, maxSlackText, func(line string) int { return lineSize(escape(line)) })
	return object{
		// Notifications show this field, which is not a text object. "@here" must not be a word in it.
		"text":   strings.ReplaceAll(escape(toLine(title, maxTitle)), "@", "@\u200b"),
		"mrkdwn": false, "unfurl_links": false, "unfurl_media": false,
		"blocks": []object{newBlock("header", header), newBlock("section", strings.Join(lines, "\n"))},
	}
}

// newTeamsMessage returns an Adaptive Card for the trigger "When a Teams webhook request is received".
// A TextRun, unlike a TextBlock, has no Markdown: https://adaptivecards.io/explorer/TextRun.html
func newTeamsMessage(title, text string) object {
	newBlock := func(line, weight string) object {
		line = strings.ReplaceAll(line, "{{", "{ { ") // starts the functions DATE and TIME
		return object{"type": "RichTextBlock", "inlines": []object{{"type": "TextRun", "text": line, "weight": weight}}}
	}
	size := func(line string) int {
		data, _ := json.Marshal(newBlock(line, "default")) // Strings always encode.
		return len(data) + len(",")
	}
	blocks := []object{newBlock(toLine(title, maxTitle), "bolder")}
	for _, line := range fitLines(text, maxTeamsBody-size(toLine(title, maxTitle)), size) {
		if line != "" {
			blocks = append(blocks, newBlock(line, "default"))
		}
	}
	card := object{"$schema": "http://adaptivecards.io/schemas/adaptive-card.json", "type": "AdaptiveCard", "version": "1.2", "body": blocks}
	return object{"type": "message", "attachments": []object{{"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": nil, "content": card}}}
}

// newNtfyHeader follows https://docs.ntfy.sh/publish. The body is plain text unless a header says
// otherwise.
func newNtfyHeader(title string, m *Message) http.Header {
	header := http.Header{
		"Content-Type": {"text/plain; charset=utf-8"},
		"X-Title":      {mime.BEncoding.Encode("utf-8", escapeEncodedWords(toLine(title, maxTitle)))},
	}
	if slices.ContainsFunc(m.Started, func(i Item) bool { return i.Health.Severity() >= cairn.HealthAtRisk.Severity() }) {
		header.Set("X-Priority", "high")
	}
	return header
}

// escapeEncodedWords keeps a receiver from decoding "=?" as the start of an encoded word (RFC 2047).
func escapeEncodedWords(text string) string { return strings.ReplaceAll(text, "=?", "= ?") }
