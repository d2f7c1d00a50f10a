"""One recorded history for each patch ID, containing that patch's marker.

The files are compressed because two patches apply only to megabytes of requests or to 500 concurrent steps.
"""

from pathlib import Path

FOLDER = Path(__file__).parent
