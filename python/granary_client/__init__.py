"""The Python client of Granary, a feature store.

```python
import granary_client as granary

store = granary.connect("http://127.0.0.1:7460")  # or granary.dev()
```

`Store` has the calls for threads, `AsyncStore` those for asyncio.
"""

from .access import Access, AccessKey, Decision, Identity, Policy
from .aio import AsyncFeatureGroup, AsyncStore
from .backup import BackupStatus
from .changes import Changes, Subscription
from .consistency import Session
from .credentials import Credentials
from .definition_files import Change, Plan, init
from .definitions import Feature, FeatureGroupDefinition
from .erasure import DeletedFeatureGroup, PurgeReceipt
from .errors import (
    AlreadyExists,
    Conflict,
    DeadlineExceeded,
    DevServerError,
    FrameError,
    GranaryError,
    InvalidRequest,
    LimitExceeded,
    MissingPackage,
    NotDeletedWarning,
    NotFound,
    OnlyNullsWarning,
    OutcomeUnknown,
    Overloaded,
    PermissionDenied,
    PutInterrupted,
    RefusedRow,
    RowsRefused,
    ServerError,
    Throttled,
    TlsError,
    Unauthenticated,
    Unavailable,
)
from .features import AsyncFeatureQuery, FeatureMatrix, FeatureQuery
from .group import FeatureGroup
from .history import DataLoss
from .ingest import MissingFeaturesWarning, PutResult, RefusedRowsWarning
from .jobs import Job
from .lineage import LineageNode
from .load import EarlierLoad, LoadResult, RepeatedLoadWarning
from .offline_status import ExternalFile, OfflineStatus
from .profile import Distribution, Drift, ExpectationResult, FeatureProfile, Profile, ServedFreshness
from .quotas import Quota, Quotas, Usage
from .saved_sets import SavedTrainingSet
from .schema import Schema
from .selection import ServiceVersion
from .services import FeatureService, ServiceFeature
from .skew import Skew, SkewReport
from .sources import ReplayResult, Source, SourcePartition, SourceStatus
from .store import DevStore, Store, connect, dev
from .table import Table
from .training_matrix import TrainingMatrix
from .usage import GroupUsage, PrincipalUsage
from .view_runs import ViewRun, ViewRuns
from .views import Definitions, FeatureView, ViewStatus, ViewVerification, ViewVersion

__version__ = "0.1.0"

__all__ = [
    "Access",
    "AccessKey",
    "AlreadyExists",
    "AsyncFeatureGroup",
    "AsyncFeatureQuery",
    "AsyncStore",
    "BackupStatus",
    "Change",
    "Changes",
    "Conflict",
    "Credentials",
    "DataLoss",
    "DeadlineExceeded",
    "Decision",
    "Definitions",
    "DeletedFeatureGroup",
    "DevServerError",
    "DevStore",
    "Distribution",
    "Drift",
    "EarlierLoad",
    "ExpectationResult",
    "ExternalFile",
    "Feature",
    "FeatureGroup",
    "FeatureGroupDefinition",
    "FeatureMatrix",
    "FeatureProfile",
    "FeatureQuery",
    "FeatureService",
    "FeatureView",
    "FrameError",
    "GranaryError",
    "GroupUsage",
    "Identity",
    "InvalidRequest",
    "Job",
    "LimitExceeded",
    "LineageNode",
    "LoadResult",
    "MissingFeaturesWarning",
    "MissingPackage",
    "NotDeletedWarning",
    "NotFound",
    "OfflineStatus",
    "OnlyNullsWarning",
    "OutcomeUnknown",
    "Overloaded",
    "PermissionDenied",
    "Plan",
    "Policy",
    "PrincipalUsage",
    "Profile",
    "PurgeReceipt",
    "PutInterrupted",
    "PutResult",
    "Quota",
    "Quotas",
    "RefusedRow",
    "RefusedRowsWarning",
    "RepeatedLoadWarning",
    "ReplayResult",
    "RowsRefused",
    "SavedTrainingSet",
    "Schema",
    "ServerError",
    "ServedFreshness",
    "ServiceFeature",
    "ServiceVersion",
    "Session",
    "Skew",
    "SkewReport",
    "Source",
    "SourcePartition",
    "SourceStatus",
    "Store",
    "Subscription",
    "Table",
    "Throttled",
    "TlsError",
    "TrainingMatrix",
    "Unauthenticated",
    "Unavailable",
    "Usage",
    "ViewRun",
    "ViewRuns",
    "ViewStatus",
    "ViewVerification",
    "ViewVersion",
    "connect",
    "dev",
    "init",
]
