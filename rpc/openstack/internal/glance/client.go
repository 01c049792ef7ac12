// Package glance is a client of OpenStack's Image API, version 2.
package glance

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

const (
	dialTimeout  = 10 * time.Second
	probeTimeout = 5 * time.Second
	// stallTimeout ends a request on whose connection no data moves.
	stallTimeout     = 5 * time.Minute
	maxResponseBytes = 4 << 20
)

// NewHTTPClient returns the HTTP client for a Client. If roots is nil, the system's CAs apply.
func NewHTTPClient(roots *x509.CertPool) *http.Client {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return stallConn{conn}, nil
	}
	return &http.Client{
		Transport: &http.Transport{DialContext: dial, TLSClientConfig: &tls.Config{RootCAs: roots}, DisableCompression: true, IdleConnTimeout: time.Minute},
		// Do not follow redirects, which would send the token to another host.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// stallConn extends both deadlines at each call, because the read of the response is pending
// throughout an upload.
type stallConn struct{ net.Conn }

func (c stallConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallTimeout)) // It fails only if the read fails too.
	return c.Conn.Read(p)
}

func (c stallConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallTimeout)) // It fails only if the write fails too.
	return c.Conn.Write(p)
}

// Client calls Glance with the rights of one user. Its errors have the HTTP status that Cinder
// reports for them.
type Client struct {
	HTTP *http.Client
	URL  string // with or without /v2
	// Header has the tokens of the request on whose behalf the client calls.
	Header http.Header
	// AddServiceToken, if set, completes the header of each request. A copy can start hours after
	// the tokens in Header have expired.
	AddServiceToken func(context.Context, http.Header)
}

// Get returns the image with an ID.
func (c Client) Get(ctx context.Context, id string) (image Image, _ error) {
	err := c.call(ctx, http.MethodGet, "/"+url.PathEscape(id), nil, &image)
	return image, err
}

// List returns the first two images with a name.
func (c Client) List(ctx context.Context, name string) ([]Image, error) {
	var list struct {
		Images []Image `json:"images"`
	}
	// The operator keeps Glance from reading a part of the name as one.
	err := c.call(ctx, http.MethodGet, "?limit=2&name="+url.QueryEscape("eq:"+name), nil, &list)
	return list.Images, err
}

// Create creates an image without data. fields are its attributes and properties.
func (c Client) Create(ctx context.Context, fields map[string]any) (image Image, _ error) {
	err := c.call(ctx, http.MethodPost, "", fields, &image)
	return image, err
}

// Delete deletes an image, even if it is protected.
func (c Client) Delete(ctx context.Context, image Image) error {
	path := "/" + url.PathEscape(image.ID)
	if image.Protected {
		if err := c.call(ctx, http.MethodPatch, path, []map[string]any{{"op": "replace", "path": "/protected", "value": false}}, nil); err != nil {
			return err
		}
	}
	return c.call(ctx, http.MethodDelete, path, nil, nil)
}

// Upload stores the data of an image that has none yet, and compares it with what Glance received.
func (c Client) Upload(ctx context.Context, id string, data *io.SectionReader) error {
	response, err := c.send(ctx, http.MethodPut, "/"+url.PathEscape(id)+"/file", "application/octet-stream", data)
	if err != nil {
		return err
	}
	if err := response.Body.Close(); err != nil {
		return fmt.Errorf("image service: %w", err)
	}
	image, err := c.Get(ctx, id)
	if err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, newVerifier(image, io.NopCloser(io.NewSectionReader(data, 0, data.Size()))))
	return err
}

// Download returns the data of an image. A read fails at the end if the size or checksum is wrong.
func (c Client) Download(ctx context.Context, image Image) (io.ReadCloser, error) {
	response, err := c.send(ctx, http.MethodGet, "/"+url.PathEscape(image.ID)+"/file", "", nil)
	if err != nil {
		return nil, err
	}
	return newVerifier(image, response.Body), nil
}

// CheckCanDownload returns an error unless Glance starts to send the image's data. No other request
// applies its download policy, and not every store supports ranges.
func (c Client) CheckCanDownload(ctx context.Context, image Image) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	data, err := c.Download(ctx, image)
	if err != nil {
		return err
	}
	defer data.Close()
	_, err = io.ReadFull(data, make([]byte, 1))
	return err
}

func (c Client) call(ctx context.Context, method, path string, request, reply any) error {
	var body *io.SectionReader
	if request != nil {
		text, err := json.Marshal(request)
		if err != nil {
			return fmt.Errorf("image service: %w", err)
		}
		body = io.NewSectionReader(bytes.NewReader(text), 0, int64(len(text)))
	}
	contentType := "application/json"
	if method == http.MethodPatch {
		contentType = "application/openstack-images-v2.1-json-patch"
	}
	response, err := c.send(ctx, method, path, contentType, body)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if reply == nil {
		return nil
	}
	if err := json.NewDecoder(io.LimitReader(response.Body, maxResponseBytes)).Decode(reply); err != nil {
		return rest.Errorf(http.StatusServiceUnavailable, "image service: sent an invalid response: %w", err)
	}
	return nil
}

// send returns the response to a request below /v2/images, if it was successful.
func (c Client) send(ctx context.Context, method, path, contentType string, body *io.SectionReader) (*http.Response, error) {
	root := strings.TrimSuffix(strings.TrimSuffix(c.URL, "/"), "/v2")
	request, err := http.NewRequestWithContext(ctx, method, root+"/v2/images"+path, nil)
	if err != nil {
		return nil, rest.Errorf(http.StatusServiceUnavailable, "image service: %w", err)
	}
	for _, name := range []string{"X-Auth-Token", "X-Service-Token"} {
		request.Header[name] = c.Header[name]
	}
	if c.AddServiceToken != nil {
		c.AddServiceToken(ctx, request.Header)
	}
	if body != nil {
		request.Header.Set("Content-Type", contentType)
		request.Body, request.ContentLength = io.NopCloser(body), body.Size()
	}
	response, err := c.HTTP.Do(request)
	if err != nil {
		return nil, rest.Errorf(http.StatusServiceUnavailable, "image service: %w", err)
	}
	if response.StatusCode/100 == 2 {
		return response, nil
	}
	defer response.Body.Close()
	return nil, errorOf(response)
}

func errorOf(response *http.Response) error {
	text, _ := io.ReadAll(io.LimitReader(response.Body, 300)) // The status is enough without it.
	status := response.StatusCode
	switch status {
	case http.StatusBadRequest, http.StatusForbidden, http.StatusNotFound, http.StatusRequestEntityTooLarge:
	default:
		status = http.StatusServiceUnavailable
	}
	return rest.Errorf(status, "image service: answered %d %q", response.StatusCode, strings.Join(strings.Fields(string(text)), " "))
}
