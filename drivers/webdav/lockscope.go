package webdav

import (
	"bytes"
	"encoding/xml"
	"io"
	"regexp"
)

// x/net/webdav refuses shared locks. So it sees a request for one as one for an exclusive lock, and the lock table knows better.

// supportedLocks is the property of RFC 4918, section 15.10.
const supportedLocks = `<D:lockentry xmlns:D="DAV:"><D:lockscope><D:exclusive/></D:lockscope><D:locktype><D:write/></D:locktype></D:lockentry>` +
	`<D:lockentry xmlns:D="DAV:"><D:lockscope><D:shared/></D:lockscope><D:locktype><D:write/></D:locktype></D:lockentry>`

// scope finds the element that says whether a lock is shared, with any prefix.
var scope = regexp.MustCompile(`(</?(?:[\w.-]+:)?)(shared|exclusive)(\s*/?>)`)

func (l *lock) scope() string {
	if l.Shared {
		return "shared"
	}
	return "exclusive"
}

// readScope finds out whether the client wants to share the lock.
func (q *request) readScope(body []byte, locks *requestLocks) {
	decoder := xml.NewDecoder(bytes.NewReader(body))
	for {
		token, err := decoder.Token()
		if err != nil {
			return // at the end, or where x/net/webdav finds the same mistake
		}
		if part, ok := token.(xml.StartElement); ok && part.Name == davName("shared") {
			locks.shared = true
			q.Body = io.NopCloser(bytes.NewReader(scope.ReplaceAll(body, []byte("${1}exclusive${3}"))))
			return
		}
	}
}
