"""An image for virtual machines of EC2, or of its stand-in."""

from typing import Any


def an_image(ec2: Any) -> str:
    """The id of Amazon's own newest image of a kind; asked for by name, since a list of all costs a second and more."""
    names = {"Name": "name", "Values": ["amzn2-ami-hvm-*-x86_64-gp2"]}
    found = ec2.describe_images(Owners=["amazon"], Filters=[names])["Images"]
    return str(max(found, key=lambda each: each["Name"])["ImageId"])
