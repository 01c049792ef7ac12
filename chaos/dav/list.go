package dav

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strings"
)

// Tree lists the file sizes and directories of a share, keyed by slash-separated relative path.
type Tree struct {
	Files map[string]int64
	Dirs  map[string]bool
}

// propfindBody requests the two properties that List needs to build a Tree.
const propfindBody = `<?xml version="1.0"?><propfind xmlns="DAV:"><prop><resourcetype/><getcontentlength/></prop></propfind>`

// response is one resource in a multistatus (RFC 4918, section 14.24).
type response struct {
	Href string `xml:"href"`
	Prop struct {
		Length     int64     `xml:"getcontentlength"`
		Collection *struct{} `xml:"resourcetype>collection"`
	} `xml:"propstat>prop"`
}

// List walks the whole share in one request.
func (c *Client) List(ctx context.Context) (Tree, error) {
	request, err := c.newRequest(ctx, "PROPFIND", "/", strings.NewReader(propfindBody))
	if err != nil {
		return Tree{}, err
	}
	request.Header.Set("Depth", "infinity")
	request.Header.Set("Content-Type", "application/xml")
	resp, err := c.send(request)
	if err != nil {
		return Tree{}, err
	}
	defer resp.Body.Close()
	tree := Tree{Files: map[string]int64{}, Dirs: map[string]bool{}}
	if err := c.decodeMultistatus(resp.Body, tree); err != nil {
		return Tree{}, fmt.Errorf("list %s: %w", c.base, err)
	}
	return tree, nil
}

// decodeMultistatus adds each resource in body to tree. A truncated response is an error, because
// the remaining resources are unknown.
func (c *Client) decodeMultistatus(body io.Reader, tree Tree) error {
	decoder := xml.NewDecoder(body)
	complete := false
	for {
		token, err := decoder.Token()
		if errors.Is(err, io.EOF) && complete {
			return nil
		} else if err != nil {
			return err
		}
		switch element := token.(type) {
		case xml.EndElement:
			complete = element.Name.Local == "multistatus"
		case xml.StartElement:
			if element.Name.Local != "response" {
				continue
			}
			var r response
			if err := decoder.DecodeElement(&r, &element); err != nil {
				return err
			}
			if err := c.addResourceToTree(r, tree); err != nil {
				return err
			}
		}
	}
}

func (c *Client) addResourceToTree(r response, tree Tree) error {
	href, err := url.Parse(r.Href)
	if err != nil {
		return err
	}
	name, ok := strings.CutPrefix(href.Path, c.base.Path)
	if !ok {
		return fmt.Errorf("%q is not in the share", href.Path)
	}
	switch name = strings.Trim(name, "/"); {
	case name == "":
	case r.Prop.Collection != nil:
		tree.Dirs[name] = true
	default:
		tree.Files[name] = r.Prop.Length
	}
	return nil
}
