package client

import pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"

// Tokens returns a TokenService client.
func (c *Client) Tokens() pb.TokenServiceClient { return pb.NewTokenServiceClient(c.conn) }

// Roles returns a RoleService client.
func (c *Client) Roles() pb.RoleServiceClient { return pb.NewRoleServiceClient(c.conn) }

// Projects returns a ProjectService client.
func (c *Client) Projects() pb.ProjectServiceClient { return pb.NewProjectServiceClient(c.conn) }
