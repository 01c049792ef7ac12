package webdav

import (
	"bytes"
	"encoding/xml"
	"io"
	"regexp"
)

// x/net/webdav rejects shared locks. A request for one is therefore rewritten to ask for an
// exclusive lock, and only the lock table records that it is shared.

// supportedLocks is the value of the supportedlock property (RFC 4918, section 15.10): exclusive
// and shared write locks.
const supportedLocks = `<D:lockentry xmlns:D="DAV:"><D:lockscope><D:exclusive/></D:lockscope><D:locktype><D:write/></D:locktype></D:lockentry>` +
	`<D:lockentry xmlns:D="DAV:"><D:lockscope><D:shared/></D:lockscope><D:locktype><D:write/></D:locktype></D:lockentry>`

// scopePattern matches the shared or exclusive element of a lock scope, with any namespace prefix.
var scopePattern = regexp.MustCompile(`(</?(?:[\w.-]+:)?)(shared|exclusive)(\s*/?>)`)

func (l *lock) scope() string {
	if l.Shared {
		return "shared"
	}
	return "exclusive"
}

// rewriteSharedLockRequest records whether the LOCK body asks for a shared lock, and if so rewrites
// it to ask for an exclusive one.
func (q *request) rewriteSharedLockRequest(body []byte, locks *requestLocks) {
	decoder := xml.NewDecoder(bytes.NewReader(body))
	for {
		token, err := decoder.Token()
		if err != nil {
			return // End of input, or malformed XML, which x/net/webdav will report.
		}
		if part, ok := token.(xml.StartElement); ok && part.Name == davName("shared") {
			locks.shared = true
			q.Body = io.NopCloser(bytes.NewReader(scopePattern.ReplaceAll(body, []byte("${1}exclusive${3}"))))
			return
		}
	}
}
