package rest

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
)

// Version is the minor number of a microversion: 65 stands for Manila's 2.65.
type Version int

const (
	standardHeader     = "OpenStack-API-Version"
	experimentalHeader = "X-OpenStack-Manila-API-Experimental"
)

// Microversions describes how a client selects a microversion. The zero value means that the API
// has none.
type Microversions struct {
	Major int
	Max   Version
	// Header is the service's own header. If it is empty, the service uses the standard header,
	// whose value starts with ServiceType.
	Header      string
	ServiceType string
	// Fixed ignores the client's choice, and always selects the first version.
	Fixed bool
}

// Format returns a version in the form "2.65".
func (m Microversions) Format(v Version) string { return fmt.Sprintf("%d.%d", m.Major, v) }

// negotiate returns the microversion that the request asks for, and confirms it in the response.
func (m Microversions) negotiate(request, response http.Header) (v Version, err error) {
	if m.Major == 0 {
		return 0, nil
	}
	if text := m.requested(request); text != "" && !m.Fixed {
		if v, err = m.parse(text); err != nil {
			return 0, err
		}
	}
	if m.Header != "" {
		response.Set(m.Header, m.Format(v))
		response.Set("Vary", m.Header)
	} else {
		response.Set(standardHeader, m.ServiceType+" "+m.Format(v))
		response.Set("Vary", standardHeader)
	}
	return v, nil
}

func (m Microversions) requested(request http.Header) string {
	if text := request.Get(m.Header); text != "" {
		return text
	}
	for entry := range strings.SplitSeq(strings.Join(request.Values(standardHeader), ","), ",") {
		if service, text, _ := strings.Cut(strings.TrimSpace(entry), " "); strings.EqualFold(service, m.ServiceType) {
			return strings.TrimSpace(text)
		}
	}
	return ""
}

func (m Microversions) parse(text string) (Version, error) {
	if text == "latest" {
		return m.Max, nil
	}
	majorText, minorText, _ := strings.Cut(text, ".")
	major, majorErr := strconv.ParseUint(majorText, 10, 31)
	minor, minorErr := strconv.ParseUint(minorText, 10, 31)
	switch {
	case majorErr != nil || minorErr != nil || fmt.Sprintf("%d.%d", major, minor) != text:
		return 0, BadRequest("microversion %.40q: want a form such as %s", text, m.Format(m.Max))
	case int(major) != m.Major || Version(minor) > m.Max:
		return 0, Errorf(http.StatusNotAcceptable, "microversion %s: want %s to %s", text, m.Format(0), m.Format(m.Max))
	}
	return Version(minor), nil
}

// VersionDocument describes one major version of Manila or Cinder.
type VersionDocument struct {
	ID         string      `json:"id"`
	Status     string      `json:"status"`
	Version    string      `json:"version"`
	MinVersion string      `json:"min_version"`
	Updated    string      `json:"updated"`
	Links      []Link      `json:"links"`
	MediaTypes []MediaType `json:"media-types"`
}

// MediaType is a content type in a version document.
type MediaType struct {
	Base string `json:"base"`
	Type string `json:"type"`
}

// Discovery returns a Service.Discovery function for Manila or Cinder. name is the service's name
// in its media type.
func Discovery(name, updated string, roots []Root) func(*Request, string) Response {
	return func(r *Request, path string) Response {
		var documents []VersionDocument
		for _, root := range roots {
			if path != "" && path != root.Path {
				continue
			}
			m := root.Versions
			d := VersionDocument{
				ID: "v" + m.Format(0), Status: "DEPRECATED", Updated: updated,
				Links:      []Link{{Rel: "self", Href: r.ServiceURL + root.Path + "/"}},
				MediaTypes: []MediaType{{"application/json", fmt.Sprintf("application/vnd.openstack.%s+json;version=%d", name, m.Major)}},
			}
			if !m.Fixed {
				d.Status, d.MinVersion, d.Version = "CURRENT", m.Format(0), m.Format(m.Max)
			}
			documents = append(documents, d)
		}
		response := Response{http.StatusOK, Object{"versions": documents}}
		if path == "" {
			response.Status = http.StatusMultipleChoices
		}
		return response
	}
}
