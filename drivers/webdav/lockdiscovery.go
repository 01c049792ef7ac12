package webdav

import (
	"cmp"
	"encoding/xml"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	dav "golang.org/x/net/webdav"
)

// maxOwner is the maximum stored length of a lock's owner text, in characters.
const maxOwner = 100

// propfindNode is a file or directory in a PROPFIND response. It provides the properties, including
// the locks.
type propfindNode struct{ *node }

// lockDiscovery is the property of RFC 4918, section 15.8, which x/net/webdav does not implement.
var lockDiscovery = xml.Name{Space: "DAV:", Local: "lockdiscovery"}

// Patch always fails. PROPPATCH uses proppatchNode instead.
func (d propfindNode) Patch([]dav.Proppatch) ([]dav.Propstat, error) {
	return nil, fmt.Errorf("set properties: %w", errors.ErrUnsupported)
}

// lockDiscoveryXML returns the XML for the locks that cover a path. It includes a lock's token only
// for the holder, because no other client could use it.
func (q *request) lockDiscoveryXML(name string) string {
	if q.settings.locks.isEmpty() {
		return ""
	}
	var b strings.Builder
	now := time.Now()
	for _, l := range q.settings.locks.locksCovering(q.resolveLockPath(name), now) {
		depth, token := "0", ""
		if l.Deep {
			depth = "infinity"
		}
		if q.client.matchesLockHolder(l.Holder) {
			token = "<D:locktoken><D:href>" + l.token + "</D:href></D:locktoken>"
		}
		root := (&url.URL{Path: q.base + l.Path}).EscapedPath()
		fmt.Fprintf(&b, `<D:activelock xmlns:D="DAV:"><D:locktype><D:write/></D:locktype><D:lockscope><D:%s/></D:lockscope>`+
			`<D:depth>%s</D:depth><D:owner>%s</D:owner><D:timeout>Second-%d</D:timeout>%s<D:lockroot><D:href>%s</D:href></D:lockroot></D:activelock>`,
			l.scope(), depth, l.Owner, int(l.expires.Sub(now).Seconds()), token, escapeXML(root))
	}
	return b.String()
}

// sanitizeLockOwnerXML reduces an owner element to its text, wrapped in href if it was a link.
// Other markup may use namespace prefixes declared elsewhere in the request, which would make every
// listing with this lock unparsable. If there is no text, the holder's name is used.
func sanitizeLockOwnerXML(inner string, h holder) string {
	decoder := xml.NewDecoder(strings.NewReader("<owner>" + inner + "</owner>"))
	decoder.Strict = false
	var text strings.Builder
	link := false
	for {
		token, err := decoder.Token()
		if err != nil {
			break // End of input, or malformed XML.
		}
		switch part := token.(type) {
		case xml.CharData:
			text.Write(part)
		case xml.StartElement:
			link = link || part.Name.Local == "href"
		}
	}
	owner := []rune(strings.TrimSpace(text.String()))
	escaped := escapeXML(cmp.Or(string(owner[:min(len(owner), maxOwner)]), h.Name))
	if link {
		return "<D:href>" + escaped + "</D:href>"
	}
	return escaped
}

func escapeXML(text string) string {
	var b strings.Builder
	_ = xml.EscapeText(&b, []byte(text)) // Writing to a strings.Builder cannot fail.
	return b.String()
}
