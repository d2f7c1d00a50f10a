from fastapi import FastAPI, Header

app = FastAPI()
payments: dict[str, dict] = {}


@app.post("/payments")
def create(order: dict, idempotency_key: str = Header()) -> dict:
    return payments.setdefault(idempotency_key, {"id": str(len(payments)), **order, "status": "paid"})


@app.get("/payments")
def search(key: str, status: str) -> list[dict]:
    return [payments[key]] if key in payments and payments[key]["status"] == status else []


@app.post("/payments/{number}/refund")
def refund(number: int) -> None:
    list(payments.values())[number]["status"] = "refunded"
