package webdav

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
)

// Limits on a request's XML. A size limit alone does not bound memory, because x/net/webdav repeats
// the namespace and language for every element that inherits them, both in memory and in the
// response.
const (
	maxXML           = 1 << 20
	maxXMLElements   = 4096
	maxXMLAttributes = 16384
	maxXMLDepth      = 64
	// maxXMLNames limits the total bytes of all names, including their inherited namespaces and
	// languages.
	maxXMLNames = 256 << 10
	// maxXMLText limits the total bytes of text and attribute values. A file stores at most 64 KiB
	// of them.
	maxXMLText = 256 << 10
	// maxListXML limits the body size in CheckPropfind. It is smaller than maxXML, because the
	// callers of CheckPropfind have no memory budget.
	maxListXML = 16 << 10
)

// Estimates of the memory that x/net/webdav needs for a request.
const (
	// memoryPerXMLByte covers the worst case: a quote character is escaped twice (to &#34;, then to
	// \u0026#34;) in buffers that grow by doubling.
	memoryPerXMLByte    = 32
	memoryPerXMLElement = 1 << 10
)

// readXML reads and validates the request body, and replaces it so that it can be read again.
func (q *request) readXML() ([]byte, error) {
	var body bytes.Buffer
	for {
		n, err := io.CopyN(&body, q.Body, 4<<10)
		switch {
		case body.Len() > maxXML:
			return nil, newHTTPError(http.StatusBadRequest, "the request's XML is larger than 1 MiB; send several smaller requests")
		case err != nil && !errors.Is(err, io.EOF):
			return nil, err
		}
		if err := q.memory.grow(n * memoryPerXMLByte); err != nil {
			return nil, err
		}
		if err != nil {
			break
		}
	}
	memory, err := checkXMLLimits(body.Bytes())
	if err != nil {
		return nil, err
	}
	q.Body = io.NopCloser(bytes.NewReader(body.Bytes()))
	return body.Bytes(), q.memory.grow(memory)
}

// CheckPropfind validates the body of a PROPFIND that another x/net/webdav handler will serve. If
// the body is too large or too complex, it sends an error response and returns false.
func CheckPropfind(w http.ResponseWriter, r *http.Request) bool {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxListXML))
	if err != nil {
		err = newHTTPError(http.StatusBadRequest, "the request's XML is larger than 16 KiB, or incomplete")
	} else {
		_, err = checkXMLLimits(body)
	}
	if err != nil {
		response, _ := toHTTPError(err)
		http.Error(w, response.message, response.status)
		return false
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	return true
}

// checkXMLLimits checks the size and complexity of the body's root element, which is all that
// x/net/webdav reads. It returns the memory that the parsed elements need in addition to their
// text.
func checkXMLLimits(body []byte) (memory int64, err error) {
	// The decoder returns all attributes of an element at once, so they are counted beforehand.
	if bytes.Count(body, []byte("=")) > maxXMLAttributes {
		return 0, errXMLLimit(maxXMLAttributes, "attributes")
	}
	decoder := xml.NewDecoder(bytes.NewReader(body))
	var elements, depth, names, language, text int
	for elements == 0 || depth > 0 {
		token, err := decoder.Token()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return 0, newHTTPError(http.StatusBadRequest, "the request's XML is not well-formed UTF-8")
		}
		switch part := token.(type) {
		case xml.CharData:
			text += len(part)
		case xml.EndElement:
			depth--
		case xml.StartElement:
			elements, depth = elements+1, depth+1
			for _, attribute := range part.Attr {
				names += len(attribute.Name.Space) + len(attribute.Name.Local)
				text += len(attribute.Value)
				if attribute.Name.Local == "lang" {
					language = max(language, len(attribute.Value))
				}
			}
			names += len(part.Name.Space) + len(part.Name.Local) + language
		}
		switch {
		case elements > maxXMLElements:
			return 0, errXMLLimit(maxXMLElements, "elements")
		case depth > maxXMLDepth:
			return 0, errXMLLimit(maxXMLDepth, "levels")
		case text > maxXMLText:
			return 0, errXMLLimit(maxXMLText, "bytes of text")
		case names > maxXMLNames:
			return 0, errXMLLimit(maxXMLNames, "bytes of names with their namespaces")
		}
	}
	return int64(elements*memoryPerXMLElement + names*memoryPerXMLByte), nil
}

func errXMLLimit(limit int, what string) error {
	return newHTTPError(http.StatusRequestEntityTooLarge, fmt.Sprintf("the request's XML has more than %d %s; send several smaller requests", limit, what))
}
